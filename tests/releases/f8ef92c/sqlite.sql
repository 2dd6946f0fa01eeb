BEGIN TRANSACTION;
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL, "name" varchar(255) NOT NULL, "applied" datetime NOT NULL);
INSERT INTO "django_migrations" VALUES(1,'django_mqlite','0001_initial','2027-01-01 19:40:13.832099');
INSERT INTO "django_migrations" VALUES(2,'django_mqlite','0002_format_2','2027-01-01 19:40:13.841171');
INSERT INTO "django_migrations" VALUES(3,'django_mqlite','0003_exact_locks','2027-01-01 19:40:13.845941');
INSERT INTO "django_migrations" VALUES(4,'django_mqlite','0004_task_permissions','2027-01-01 19:40:13.851098');
INSERT INTO "django_migrations" VALUES(5,'django_mqlite','0005_one_round_trip','2027-01-01 19:40:13.855165');
INSERT INTO "django_migrations" VALUES(6,'django_mqlite','0006_key_options','2027-01-01 19:40:13.951520');
INSERT INTO "django_migrations" VALUES(7,'django_mqlite','0007_turns','2027-01-01 19:40:13.974488');
INSERT INTO "django_migrations" VALUES(8,'django_mqlite','0008_search_path','2027-01-01 19:40:13.977220');
INSERT INTO "django_migrations" VALUES(9,'django_mqlite','0009_hand_overs','2027-01-01 19:40:13.981904');
INSERT INTO "django_migrations" VALUES(10,'django_mqlite','0010_replicated_ids','2027-01-01 19:40:13.985691');
INSERT INTO "django_migrations" VALUES(11,'mqlite_celery','0001_initial','2027-01-01 19:40:13.993489');
INSERT INTO "django_migrations" VALUES(12,'mqlite_celery','0002_search_path','2027-01-01 19:40:13.997523');
INSERT INTO "django_migrations" VALUES(13,'mqlite_celery','0003_revoked_calls','2027-01-01 19:40:14.001889');
INSERT INTO "django_migrations" VALUES(14,'mqlite_workflows','0001_initial','2027-01-01 19:40:14.008386');
INSERT INTO "django_migrations" VALUES(15,'mqlite_workflows','0002_search_path','2027-01-01 19:40:14.010757');
INSERT INTO "django_migrations" VALUES(16,'mqlite_workflows','0003_waiting_runs','2027-01-01 19:40:14.015070');
INSERT INTO "django_migrations" VALUES(17,'mqlite_workflows','0004_hand_overs','2027-01-01 19:40:14.018824');
CREATE TABLE mqlite_access_keys (
    name         TEXT    PRIMARY KEY,
    digest       TEXT    NOT NULL UNIQUE CHECK (length(digest) = 64),
    rights       TEXT    NOT NULL DEFAULT '{}',
    created_at   INTEGER NOT NULL,
    expires_at   INTEGER NOT NULL DEFAULT 0,
    last_used_at INTEGER NOT NULL DEFAULT 0,
    revoked_at   INTEGER NOT NULL DEFAULT 0,
    CHECK (created_at BETWEEN 0 AND 253402300799999),
    CHECK (expires_at BETWEEN 0 AND 253402300799999),
    CHECK (last_used_at BETWEEN 0 AND 253402300799999),
    CHECK (revoked_at BETWEEN 0 AND 253402300799999)
) STRICT
;
INSERT INTO "mqlite_access_keys" VALUES('partner','e37a49e0b735f33486172f516c511f8acabcdbdd1ab57d3bad109b235663f756','{"send": ["jobs"]}',1767225600000,0,0,0);
CREATE TABLE mqlite_celery (
        kind       TEXT    NOT NULL,
        name       TEXT    NOT NULL,
        member     TEXT    NOT NULL DEFAULT '',
        state      TEXT,
        number     INTEGER NOT NULL DEFAULT 0,
        total      INTEGER,
        expires_at INTEGER,
        value      TEXT,
        body       BLOB,
        PRIMARY KEY (kind, name, member)
    ) STRICT
    ;
INSERT INTO "mqlite_celery" VALUES('chord','44baf0ef-c4c1-4306-b7d2-4cd1de6702cc','',NULL,1,2,NULL,NULL,NULL);
INSERT INTO "mqlite_celery" VALUES('part','44baf0ef-c4c1-4306-b7d2-4cd1de6702cc','22c976db-a75b-4205-bd5b-2115a6cf88bd','SUCCESS',0,NULL,NULL,'[2, []]',NULL);
INSERT INTO "mqlite_celery" VALUES('node','b1599eaa08c56c0063d83995740ff620','',NULL,0,NULL,1767311700000,'{"name": "celery@example", "process": {"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 7373, "started_at": 5438.21}, "started_at": 1767225300000, "queues": [], "pool": {}, "multiplier": 1, "commands": [], "tasks": {"celery.chord": {}, "celery.chunks": {}, "celery.chord_unlock": {}, "tests.releases.project.canvas.double": {}, "celery.group": {}, "celery.map": {}, "celery.backend_cleanup": {}, "celery.chain": {}, "celery.starmap": {}, "celery.accumulate": {}, "tests.releases.project.canvas.collect": {}}, "total": {}, "slots": [], "seen_at": 1767225300000}',NULL);
INSERT INTO "mqlite_celery" VALUES('node','6e4f752670b791ef3c3b617cb640d2ac','',NULL,0,NULL,1767312000000,'{"name": "celery@example", "process": {"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 7537, "started_at": 5442.93}, "started_at": 1767225600000, "queues": [], "pool": {}, "multiplier": 1, "commands": [], "tasks": {"celery.chord": {}, "celery.chunks": {}, "celery.chord_unlock": {}, "tests.releases.project.canvas.double": {}, "celery.group": {}, "celery.map": {}, "celery.backend_cleanup": {}, "celery.chain": {}, "celery.starmap": {}, "celery.accumulate": {}, "tests.releases.project.canvas.collect": {}}, "total": {}, "slots": [], "seen_at": 1767225600000}',NULL);
CREATE TABLE mqlite_dedup (
    queue       TEXT    NOT NULL REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    key         TEXT    NOT NULL,
    data_sha256 TEXT    NOT NULL,
    message     INTEGER NOT NULL,
    expires_at  INTEGER NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (queue, key)
) STRICT, WITHOUT ROWID
;
INSERT INTO "mqlite_dedup" VALUES('customers','debounce:c2d0795612c00ec8277875b53e7cc06d','',37,1769817600000);
INSERT INTO "mqlite_dedup" VALUES('default','id:failed','0d142c676b097810e18a7e1fb28bdc2a229e568af75344ab70bcdbd866972eb8',2,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('default','id:ready','47fbeaddae6a58e6db3d4f6c576407256cb241ac65c7764a254addf748814d02',7,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('default','id:refused','7e6f227d7068fc27ebebcbda04ddd7673a340cdc498fa7e064ba577ff9b90dcb',3,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('default','id:successful','68bed993d1b3ce2f53fc5e1b057f6515d368e9a2f74bfd87d4ad48c68492bce7',1,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('default','id:unknown','b3aa01e686ad52f9e83e20e65e3b134156949bbec6797f39e4ece709da2f5566',4,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('flows','id:019b76da-a800-730f-97ee-b9fe4e226f41','10d334c0d84960239228f348371f296e06ceb9271a20280252f0fef31734d42d',42,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('flows','id:019b76da-a800-7afd-be96-06088258d6fd','34c4e628f306827578639ed808321d3d5756fade97a671f0aae3037d140bc60c',41,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('flows','id:batch','21996dc9468f39e4941ef6b9e044a62aadaf60b0340f057ee0ef8ce05fa9926d',40,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('flows','id:sleeping','8c948b1348aced698bbd19a95d06f32844f0c27b39e4a81e85c8ad4fc6d83de6',39,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('flows','id:waiting','6ff1b59943973765e65a2c5f525e42964cfd4acc20a0635caf6ceb4e5104335c',38,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('later','data:080c8217e1489433dc22694024c5c40ebf46d9b1ab6575a808ed37605c04423f','080c8217e1489433dc22694024c5c40ebf46d9b1ab6575a808ed37605c04423f',48,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('later','data:9144ce8b679747ae00c44cf88f7bc66532bf1219aab3354f3c16af41fcc2dd9a','9144ce8b679747ae00c44cf88f7bc66532bf1219aab3354f3c16af41fcc2dd9a',49,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('later','id:new name','a336ca48089eba0254f4615e8e4ec07a5956b994f7a52a798d5fd55608ba32f2',51,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('later','id:old name','fd2055ec2ad1035d1779a05218cf1e106ff7c093b7dd06d8937886c85ab03797',50,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('later','id:restarted','765654e713990374858424b337416e00b49a4d83c0b90b65d4797833ead6e18c',47,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('once','data:2aa9ad9ed8ae463d34e68e9da8bcc33a0112cf9d05de503952ee2aa1d4981d0e','2aa9ad9ed8ae463d34e68e9da8bcc33a0112cf9d05de503952ee2aa1d4981d0e',5,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('once','data:5e889b2333042e376a1a26e99ff5d10e22aeb15139034c2202e1d49e33366f99','5e889b2333042e376a1a26e99ff5d10e22aeb15139034c2202e1d49e33366f99',29,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('once','id:order-2','f0930e264f6533533be9d0f6e6dd042bf48b187ddc4780ce9eb00edf5fd04517',6,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('parcels','id:discarded','f60d9fc5fb2cd4d5f09dcc5e102ef3a4e41c9ea6fe54355b88539717878b33cb',55,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('parcels','id:follower','6f5e7313701cf2056c7d32e8ad1945dbf4cc7af4f7694515427536adca2e8d01',56,1767229200000);
INSERT INTO "mqlite_dedup" VALUES('parcels','id:in doubt','da85500071a356e94e3a18c18fd18e17be2c64d519d0d214a1a59657eac2a687',52,1767228900000);
CREATE TABLE mqlite_messages (
    id                      INTEGER PRIMARY KEY AUTOINCREMENT,
    queue                   TEXT    NOT NULL REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    state                   TEXT    NOT NULL DEFAULT 'active' CHECK (
                                    state = 'active' OR state = 'locked' OR state = 'deferred' OR
                                    state = 'scheduled' OR state = 'completed' OR
                                    state = 'dead_lettered'),
    priority                INTEGER NOT NULL DEFAULT 0,
    line                    TEXT,
    blocked                 INTEGER NOT NULL DEFAULT 0 CHECK (blocked IN (0, 1)),
    visible_at              INTEGER NOT NULL DEFAULT 0,
    enqueued_at             INTEGER NOT NULL,
    expires_at              INTEGER NOT NULL DEFAULT 0,
    locked_at               INTEGER NOT NULL DEFAULT 0,
    locked_until            INTEGER NOT NULL DEFAULT 0,
    lock_token              TEXT,
    locked_by               TEXT,
    delivery_count          INTEGER NOT NULL DEFAULT 0,
    max_delivery_count      INTEGER NOT NULL DEFAULT 0 CHECK (max_delivery_count >= 0),
    message_id              TEXT,
    unique_key              TEXT,
    correlation_id          TEXT,
    reply_to                TEXT,
    group_id                TEXT,
    subject                 TEXT,
    content_type            TEXT,
    properties              TEXT    CHECK (properties IS NULL OR json_valid(properties)),
    body                    BLOB    NOT NULL,
    errors                  TEXT    CHECK (errors IS NULL OR json_valid(errors)),
    result                  TEXT    CHECK (result IS NULL OR json_valid(result)),
    finished_at             INTEGER NOT NULL DEFAULT 0,
    dead_letter_reason      TEXT,
    dead_letter_description TEXT,
    interruptions           INTEGER NOT NULL DEFAULT 0,
    uncounted_retries       INTEGER NOT NULL DEFAULT 0,
    progress                TEXT    CHECK (progress IS NULL OR json_valid(progress)),
    kept_until              INTEGER NOT NULL DEFAULT 0,
    error_class             TEXT    GENERATED ALWAYS AS
                                    (CASE WHEN json_valid(errors) THEN nullif(replace(json_extract(errors, '$[#-1].class'), rtrim(json_extract(errors, '$[#-1].class'), replace(json_extract(errors, '$[#-1].class'), '.', '')), ''), '') END) STORED, limit_key TEXT, turn INTEGER, debounce_until INTEGER NOT NULL DEFAULT 0
        CHECK (debounce_until BETWEEN 0 AND 253402300799999),
    CHECK (visible_at BETWEEN 0 AND 253402300799999),
    CHECK (enqueued_at BETWEEN 0 AND 253402300799999),
    CHECK (expires_at BETWEEN 0 AND 253402300799999),
    CHECK (locked_at BETWEEN 0 AND 253402300799999),
    CHECK (locked_until BETWEEN 0 AND 253402300799999),
    CHECK (finished_at BETWEEN 0 AND 253402300799999),
    CHECK (kept_until BETWEEN 0 AND 253402300799999),
    CHECK ((state = 'locked') = (lock_token IS NOT NULL)),
    CHECK (blocked = 0 OR (line IS NOT NULL AND state <> 'completed' AND state <> 'dead_lettered'))
) STRICT
;
INSERT INTO "mqlite_messages" VALUES(1,'default','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'example:7339:71e9',1,0,'successful',NULL,NULL,NULL,NULL,'tests.releases.project.tasks.add','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"default","options":"{\"message_id\": \"successful\"}"}',X'7B2261726773223A5B315D2C226B7761726773223A7B227365636F6E64223A327D7D',NULL,'{"sum":3}',1767225600000,NULL,NULL,0,0,NULL,1767830400000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(2,'default','dead_lettered',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,1,'failed',NULL,NULL,NULL,NULL,'tests.releases.project.tasks.fail','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"default","options":"{\"max_attempts\": 1, \"message_id\": \"failed\"}"}',X'7B2261726773223A5B5D2C226B7761726773223A7B7D7D','[{"class":"builtins.ValueError","message":"Caf\u00e9 \u201cclosed\u201d","traceback":"Traceback (most recent call last):\n  File \"django_mqlite/worker/running/handler_calls.py\", line 37, in handle\n    return delivery_result(message, run_handler(handler, message, using))\n                                    ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 85, in run_handler\n    return run(handler, message)\n           ^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 135, in call\n    result = end_forked_children(_call, handler, message)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/forks.py\", line 25, in end_forked_children\n    result = function(*args, **kwargs)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 150, in _call\n    result = handler.function(message)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/runner.py\", line 201, in run\n    value = attempt.task.func(*args, **kwargs)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"tests/releases/project/tasks.py\", line 13, in fail\n    raise ValueError(\"Caf\u00e9 \u201cclosed\u201d\")\nValueError: Caf\u00e9 \u201cclosed\u201d\n","delivery":1,"worker":"example:7339:71e9","started_at":1767225600000,"failed_at":1767225600000}]',NULL,1767225600000,'MaxDeliveryCountExceeded','Café “closed”',0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(3,'default','dead_lettered',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,0,'refused',NULL,NULL,NULL,NULL,'tests.releases.project.tasks.return_an_object','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"default","options":"{\"message_id\": \"refused\"}"}',X'7B2261726773223A5B5D2C226B7761726773223A7B7D7D','[{"class":"django_mqlite.task_backend.compat.ReturnValueRefused","message":"ReturnValueRefused: TypeError: the return value is <object object at 0x7f4fc586f140>. Unsupported type: JSON would change or reject <class ''object''>","traceback":"Traceback (most recent call last):\n  File \"django_mqlite/task_backend/runner.py\", line 348, in encoded_value\n    encoded = _result_as_json(value, name, typed=typed)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/runner.py\", line 339, in _result_as_json\n    return encode_json(Encoder(Conversion(typed=typed), name).document(value), name)\n                       ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/values.py\", line 67, in document\n    plain = encoder.plain(value, path, depth)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/values.py\", line 88, in plain\n    return self.plain(self._converted(value, path), path, depth)\n                      ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/values.py\", line 158, in _converted\n    raise TypeError(f\"{text} {type(value)}{hint_for(value)}{hint}\")\nTypeError: the return value is <object object at 0x7f4fc586f140>. Unsupported type: JSON would change or reject <class ''object''>\n\nThe above exception was the direct cause of the following exception:\n\nTraceback (most recent call last):\n  File \"django_mqlite/task_backend/runner.py\", line 319, in succeeded\n    encoded = encode(value, typed=self.typed_results)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/runner.py\", line 350, in encoded_value\n    raise ReturnValueRefused(f\"{type(error).__name__}: {error}\") from error\ndjango_mqlite.task_backend.compat.ReturnValueRefused: ReturnValueRefused: TypeError: the return value is <object object at 0x7f4fc586f140>. Unsupported type: JSON would change or reject <class ''object''>\n","delivery":1,"worker":"example:7339:71e9","started_at":1767225600000,"failed_at":1767225600000}]',NULL,1767225600000,'ReturnValueRefused','TypeError: the return value is <object object at 0x7f4fc586f140>. Unsupported type: JSON would change or reject <class ''object''>',0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(4,'default','dead_lettered',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,1,'unknown',NULL,NULL,NULL,NULL,'removed.task','application/vnd.django-mqlite.task+json',NULL,X'7B2261726773223A5B5D2C226B7761726773223A7B7D7D','[{"class":"django_mqlite.task_backend.compat.UnknownTask","message":"There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''","traceback":"Traceback (most recent call last):\n  File \"django_mqlite/task_backend/from_messages.py\", line 57, in _imported_task\n    task = import_string(path)\n           ^^^^^^^^^^^^^^^^^^^\n  File \"django/utils/module_loading.py\", line 30, in import_string\n    return cached_import(module_path, class_name)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django/utils/module_loading.py\", line 15, in cached_import\n    module = import_module(module_path)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"importlib/__init__.py\", line 126, in import_module\n    return _bootstrap._gcd_import(name[level:], package, level)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<frozen importlib._bootstrap>\", line 1204, in _gcd_import\n  File \"<frozen importlib._bootstrap>\", line 1176, in _find_and_load\n  File \"<frozen importlib._bootstrap>\", line 1140, in _find_and_load_unlocked\nModuleNotFoundError: No module named ''removed''\n\nThe above exception was the direct cause of the following exception:\n\nTraceback (most recent call last):\n  File \"django_mqlite/worker/running/handler_calls.py\", line 37, in handle\n    return delivery_result(message, run_handler(handler, message, using))\n                                    ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 85, in run_handler\n    return run(handler, message)\n           ^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 135, in call\n    result = end_forked_children(_call, handler, message)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/forks.py\", line 25, in end_forked_children\n    result = function(*args, **kwargs)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/worker/running/handler_calls.py\", line 150, in _call\n    result = handler.function(message)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/runner.py\", line 194, in run\n    attempt = Attempt.of(message)\n              ^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/runner.py\", line 258, in of\n    raise message.delivery.task\n  File \"django_mqlite/task_backend/runner.py\", line 146, in handler_of\n    task = message.delivery.task = named_task(message)\n                                   ^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/from_messages.py\", line 75, in named_task\n    return registered_task(path)\n           ^^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/from_messages.py\", line 47, in registered_task\n    return _imported_task(path)\n           ^^^^^^^^^^^^^^^^^^^^\n  File \"django_mqlite/task_backend/from_messages.py\", line 61, in _imported_task\n    raise UnknownTask(path, f\"{type(error).__name__}: {error}\") from error\ndjango_mqlite.task_backend.compat.UnknownTask: There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''\n","delivery":1,"worker":"example:7339:71e9","started_at":1767225600000,"failed_at":1767225600000}]',NULL,1767225600000,'MaxDeliveryCountExceeded','There is no task ''removed.task'' in this code: ModuleNotFoundError: No module named ''removed''',0,99,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(7,'default','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,3,'ready',NULL,NULL,NULL,NULL,'tests.releases.project.tasks.add','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"default","options":"{\"max_attempts\": 3, \"backoff\": 5.0, \"message_id\": \"ready\"}"}',X'7B2261726773223A5B332C345D2C226B7761726773223A7B7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(8,'jobs','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'by hand',1,0,NULL,NULL,'completed',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'636F6D706C65746564',NULL,NULL,1767225600000,NULL,NULL,0,0,NULL,1767229200000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(9,'jobs','scheduled',0,NULL,0,1767225660000,1767225600000,0,0,0,NULL,NULL,1,0,NULL,NULL,'abandoned',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6162616E646F6E6564','[{"class":"builtins.OSError","message":"no route","traceback":"OSError: no route\n","delivery":1,"worker":"by hand","started_at":1767225600000,"failed_at":1767225600000}]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(10,'jobs','dead_lettered',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,0,NULL,NULL,'rejected',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'72656A6563746564',NULL,NULL,1767225600000,'Broken','on purpose',0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(11,'jobs','deferred',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,0,NULL,NULL,'deferred',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6465666572726564',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(12,'jobs','locked',0,NULL,0,1767225600000,1767225600000,0,1767225600000,1767225630000,'3d8a499296ab67fa6ca4c4ed68fe84f2000000000000000c','by hand',1,0,NULL,NULL,'locked',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6C6F636B6564',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(13,'jobs','scheduled',0,NULL,0,1767226200000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'scheduled',NULL,NULL,NULL,'application/json',NULL,X'6E756C6C',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(14,'jobs','active',0,NULL,0,1767225600000,1767225600000,1767226200000,0,0,NULL,NULL,0,0,NULL,NULL,'expiring',NULL,NULL,NULL,'application/json',NULL,X'6E756C6C',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(15,'jobs','active',-5,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'bytes',NULL,NULL,NULL,'image/png',NULL,X'00FF',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(16,'jobs','active',5,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,3,'m-1',NULL,'every option','replies',NULL,'order.paid','application/json','{"tenant":"é"}',X'7B2274657874223A226974277320E2809C71756F746564E2809D3B5C6E2D2D203130302573205C5C20E29C93227D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(17,'groups','active',0,'a',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'redriven',NULL,'a',NULL,'text/plain; charset=utf-8',NULL,X'726564726976656E','[]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(18,'groups','locked',0,'a',0,1767225600000,1767225600000,0,1767225600000,1767225630000,'1b54bb5b7e245f62b8903128e8f088220000000000000012','by hand',1,0,NULL,NULL,'locked head',NULL,'a',NULL,'text/plain; charset=utf-8',NULL,X'6C6F636B65642068656164',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(19,'groups','active',0,'a',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,'a',NULL,'text/plain; charset=utf-8',NULL,X'61',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(20,'groups','active',0,'b',0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,'b',NULL,'text/plain; charset=utf-8',NULL,X'62',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(21,'groups','active',0,'a',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,'a',NULL,'text/plain; charset=utf-8',NULL,X'61',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(22,'groups','active',0,'b',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,'b',NULL,'text/plain; charset=utf-8',NULL,X'62',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(23,'strict','active',0,'',0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'application/json',NULL,X'30',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(24,'strict','active',0,'',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'application/json',NULL,X'31',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(25,'strict','active',0,'',1,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'application/json',NULL,X'32',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(26,'paused','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'application/json',NULL,X'6E756C6C',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(27,'everything','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'0cb7f597c6858b8a840f57b6aa746dd5',NULL,NULL,NULL,NULL,'order.paid','application/json',NULL,X'31',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(28,'paid','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'0cb7f597c6858b8a840f57b6aa746dd5',NULL,NULL,NULL,NULL,'order.paid','application/json',NULL,X'31',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(29,'once','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'waiting',NULL,NULL,NULL,'application/json',NULL,X'7B226F72646572223A337D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(30,'limited','locked',0,NULL,0,1767225600000,1767225600000,0,1767225600000,1767225630000,'d76b40ee528365cb8ce629f449d6926e000000000000001e','by hand',1,0,NULL,'report','progress',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'70726F6772657373',NULL,NULL,0,NULL,NULL,0,0,'{"fraction": 0.5, "text": "half", "updated_at": 1767225600000}',0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(32,'customers','locked',0,NULL,0,1767225600000,1767225600000,0,1767225600000,1767225630000,'09f9928500aacf3c05be4aab539ea7ee0000000000000020','by hand',1,0,NULL,NULL,'slot',NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'736C6F74',NULL,NULL,0,NULL,NULL,0,0,NULL,0,'a',0,0);
INSERT INTO "mqlite_messages" VALUES(33,'customers','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6131',NULL,NULL,0,NULL,NULL,0,0,NULL,0,'a',0,0);
INSERT INTO "mqlite_messages" VALUES(34,'customers','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6132',NULL,NULL,0,NULL,NULL,0,0,NULL,0,'a',0,0);
INSERT INTO "mqlite_messages" VALUES(35,'customers','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6231',NULL,NULL,0,NULL,NULL,0,0,NULL,0,'b',3,0);
INSERT INTO "mqlite_messages" VALUES(36,'customers','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,NULL,NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6232',NULL,NULL,0,NULL,NULL,0,0,NULL,0,'b',0,0);
INSERT INTO "mqlite_messages" VALUES(37,'customers','scheduled',0,'debounce:c2d0795612c00ec8277875b53e7cc06d',0,1767225660000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,'index',NULL,NULL,NULL,NULL,'text/plain; charset=utf-8',NULL,X'6465626F756E636564',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,0,1767226200000);
INSERT INTO "mqlite_messages" VALUES(38,'flows','deferred',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'waiting',NULL,NULL,NULL,NULL,'tests.releases.project.flows.order','application/vnd.django-mqlite.task+json','{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"flows","options":"{\"message_id\": \"waiting\"}"}',X'7B2261726773223A5B2277616974696E67222C2277616974225D2C226B7761726773223A7B7D7D','[]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(39,'flows','scheduled',0,NULL,0,1767229200000,1767225600000,0,0,0,NULL,NULL,0,0,'sleeping',NULL,NULL,NULL,NULL,'tests.releases.project.flows.order','application/vnd.django-mqlite.task+json','{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"flows","options":"{\"message_id\": \"sleeping\"}"}',X'7B2261726773223A5B22736C656570696E67222C22736C656570225D2C226B7761726773223A7B7D7D','[]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(40,'flows','deferred',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'batch',NULL,NULL,NULL,NULL,'tests.releases.project.flows.report','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"flows","options":"{\"message_id\": \"batch\"}","mqlite.workflow":"batch"}',X'7B22246D716C6974652E7479706573223A5B5D2C2276616C7565223A7B2261726773223A5B5D2C226B7761726773223A7B7D7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(41,'flows','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'example:7339:816f',1,0,'019b76da-a800-7afd-be96-06088258d6fd',NULL,NULL,'workflow:40',NULL,'tests.releases.project.tasks.add','application/vnd.django-mqlite.task+json','{"backend":"default","mqlite.workflow":"child"}',X'7B22246D716C6974652E7479706573223A5B5D2C2276616C7565223A7B2261726773223A5B312C325D2C226B7761726773223A7B7D7D7D',NULL,'{"sum":3}',1767225600000,NULL,NULL,0,0,NULL,1767830400000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(42,'flows','scheduled',0,NULL,0,1767229200000,1767225600000,0,0,0,NULL,NULL,0,0,'019b76da-a800-730f-97ee-b9fe4e226f41',NULL,NULL,'workflow:40',NULL,'tests.releases.project.tasks.add','application/vnd.django-mqlite.task+json','{"backend":"default","run_after":"2026-01-01T01:00:00+00:00","mqlite.workflow":"child"}',X'7B22246D716C6974652E7479706573223A5B5D2C2276616C7565223A7B2261726773223A5B332C345D2C226B7761726773223A7B7D7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(43,'celery','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'example:7339:816f',1,0,NULL,NULL,'22c976db-a75b-4205-bd5b-2115a6cf88bd',NULL,NULL,'tests.releases.project.canvas.double','application/vnd.django-mqlite.celery+json',NULL,X'7B2261726773223A5B315D2C226B7761726773223A7B7D2C22656D626564223A7B2263616C6C6261636B73223A6E756C6C2C226572726261636B73223A6E756C6C2C22636861696E223A6E756C6C2C2263686F7264223A7B227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E636F6C6C656374222C2261726773223A5B5D2C226B7761726773223A7B7D2C226F7074696F6E73223A7B227461736B5F6964223A2265373431643234642D386438382D343761312D626565392D386666336134623835666131222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2267726F75705F6964223A2234346261663065662D633463312D343330362D623764322D346364316465363730326363227D2C227375627461736B5F74797065223A6E756C6C2C22696D6D757461626C65223A66616C73657D7D2C2268656164657273223A7B226C616E67223A227079222C227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C226964223A2232326339373664622D613735622D343230352D626435622D323131356136636638386264222C22736861646F77223A6E756C6C2C22657461223A6E756C6C2C2265787069726573223A6E756C6C2C2267726F7570223A2234346261663065662D633463312D343330362D623764322D346364316465363730326363222C2267726F75705F696E646578223A302C2272657472696573223A302C2274696D656C696D6974223A5B6E756C6C2C6E756C6C5D2C22726F6F745F6964223A2232326339373664622D613735622D343230352D626435622D323131356136636638386264222C22706172656E745F6964223A6E756C6C2C226172677372657072223A2228312C29222C226B776172677372657072223A227B7D222C226F726967696E223A2267656E3733333940766D222C2269676E6F72655F726573756C74223A66616C73652C227265706C616365645F7461736B5F6E657374696E67223A302C227374616D7065645F68656164657273223A6E756C6C2C227374616D7073223A7B7D7D2C2270726F70657274696573223A7B22636F7272656C6174696F6E5F6964223A2232326339373664622D613735622D343230352D626435622D323131356136636638386264222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2264656C69766572795F6D6F6465223A322C227072696F72697479223A307D2C22636F6E74656E745F74797065223A226170706C69636174696F6E2F6A736F6E222C22617070223A2270726F6A656374227D',NULL,'{"status": "SUCCESS", "result": 2, "traceback": null, "children": [], "date_done": "2027-01-01T19:40:17.352814+00:00", "group_id": "44baf0ef-c4c1-4306-b7d2-4cd1de6702cc", "task_id": "22c976db-a75b-4205-bd5b-2115a6cf88bd"}',1767225600000,NULL,NULL,0,0,NULL,1767312000000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(44,'celery','scheduled',0,NULL,0,1767229200000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'cded9a7a-3378-41cb-9247-77c195a9d95f',NULL,NULL,'tests.releases.project.canvas.double','application/vnd.django-mqlite.celery+json',NULL,X'7B2261726773223A5B325D2C226B7761726773223A7B7D2C22656D626564223A7B2263616C6C6261636B73223A6E756C6C2C226572726261636B73223A6E756C6C2C22636861696E223A6E756C6C2C2263686F7264223A7B227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E636F6C6C656374222C2261726773223A5B5D2C226B7761726773223A7B7D2C226F7074696F6E73223A7B227461736B5F6964223A2265373431643234642D386438382D343761312D626565392D386666336134623835666131222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2267726F75705F6964223A2234346261663065662D633463312D343330362D623764322D346364316465363730326363227D2C227375627461736B5F74797065223A6E756C6C2C22696D6D757461626C65223A66616C73657D7D2C2268656164657273223A7B226C616E67223A227079222C227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C226964223A2263646564396137612D333337382D343163622D393234372D373763313935613964393566222C22736861646F77223A6E756C6C2C22657461223A22323032372D30312D30315432303A34303A31372E3232393535392B30303A3030222C2265787069726573223A6E756C6C2C2267726F7570223A2234346261663065662D633463312D343330362D623764322D346364316465363730326363222C2267726F75705F696E646578223A312C2272657472696573223A302C2274696D656C696D6974223A5B6E756C6C2C6E756C6C5D2C22726F6F745F6964223A2263646564396137612D333337382D343163622D393234372D373763313935613964393566222C22706172656E745F6964223A6E756C6C2C226172677372657072223A2228322C29222C226B776172677372657072223A227B7D222C226F726967696E223A2267656E3733333940766D222C2269676E6F72655F726573756C74223A66616C73652C227265706C616365645F7461736B5F6E657374696E67223A302C227374616D7065645F68656164657273223A6E756C6C2C227374616D7073223A7B7D7D2C2270726F70657274696573223A7B22636F7272656C6174696F6E5F6964223A2263646564396137612D333337382D343163622D393234372D373763313935613964393566222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2264656C69766572795F6D6F6465223A322C227072696F72697479223A307D2C22636F6E74656E745F74797065223A226170706C69636174696F6E2F6A736F6E222C22617070223A2270726F6A656374227D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(45,'mqlite-mail','scheduled',-1,NULL,0,1767225660000,1767225600000,0,0,0,NULL,NULL,1,0,NULL,NULL,'179883241741.7339.4608544876828803927@example',NULL,NULL,'mail','application/vnd.django-mqlite.mail+jsonl',NULL,X'7B2276657273696F6E223A20312C20226D61696C6572223A206E756C6C2C20226D6573736167655F6964223A20223C3137393838333234313734312E373333392E34363038353434383736383238383033393237406578616D706C653E222C202264617465223A20224672692C203031204A616E20323032372031393A34303A3137202D30303030222C202266726F6D223A202273686F70406578616D706C652E636F6D222C2022726563697069656E7473223A205B22657665406578616D706C652E636F6D225D2C20226F76657272696465735F726563697069656E7473223A2066616C73657D0A7B2261747472696275746573223A207B227375626A656374223A2022416761696E222C2022626F6479223A20225365636F6E6420617474656D7074222C202266726F6D5F656D61696C223A202273686F70406578616D706C652E636F6D222C2022746F223A205B226C697374222C205B22657665406578616D706C652E636F6D225D5D2C20226363223A205B226C697374222C205B5D5D2C2022626363223A205B226C697374222C205B5D5D2C20227265706C795F746F223A205B226C697374222C205B5D5D2C202265787472615F68656164657273223A205B2264696374222C205B5D5D2C20226174746163686D656E7473223A205B226C697374222C205B5D5D7D7D','[{"class":"builtins.ConnectionRefusedError","message":"no server","traceback":"ConnectionRefusedError: no server\n","delivery":1,"worker":null,"started_at":1767225600000,"failed_at":1767225600000}]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(46,'mqlite-mail','active',-1,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'179883241741.7339.7968543114192719062@example',NULL,NULL,'mail','application/vnd.django-mqlite.mail+jsonl',NULL,X'7B2276657273696F6E223A20312C20226D61696C6572223A206E756C6C2C20226D6573736167655F6964223A20223C3137393838333234313734312E373333392E37393638353433313134313932373139303632406578616D706C653E222C202264617465223A20224672692C203031204A616E20323032372031393A34303A3137202D30303030222C202266726F6D223A202253686F70203C73686F70406578616D706C652E636F6D3E222C2022726563697069656E7473223A205B22616E6E406578616D706C652E636F6D222C2022626F62406578616D706C652E636F6D225D2C20226F76657272696465735F726563697069656E7473223A2066616C73657D0A7B2261747472696275746573223A207B227375626A656374223A2022496E766F696365205C75323031635C75303065395C7532303164222C2022626F6479223A2022506C61696E205C7532373133222C202266726F6D5F656D61696C223A202253686F70203C73686F70406578616D706C652E636F6D3E222C2022746F223A205B226C697374222C205B22616E6E406578616D706C652E636F6D225D5D2C20226363223A205B226C697374222C205B5D5D2C2022626363223A205B226C697374222C205B22626F62406578616D706C652E636F6D225D5D2C20227265706C795F746F223A205B226C697374222C205B5D5D2C202265787472615F68656164657273223A205B2264696374222C205B5B227475706C65222C205B22582D4F72646572222C202237225D5D5D5D2C20226174746163686D656E7473223A205B226C697374222C205B5B227475706C65222C205B22696E766F6963652E706466222C205B226279746573222C20224A5642455267442F225D2C20226170706C69636174696F6E2F706466225D5D5D5D2C2022616C7465726E617469766573223A205B226C697374222C205B5B227475706C65222C205B223C703E48544D4C205C75323731333C2F703E222C2022746578742F68746D6C225D5D5D5D7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(47,'later','deferred',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'restarted',NULL,NULL,NULL,NULL,'tests.releases.project.flows.bill','application/vnd.django-mqlite.task+json','{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"later","options":"{\"message_id\": \"restarted\"}"}',X'7B2261726773223A5B322C5B5B224A616E75617279222C747275655D5D5D2C226B7761726773223A7B7D7D','[]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(48,'later','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'example:7339:0f74',1,0,NULL,NULL,'33d0d5c2-b5a8-4209-8548-ed32ae9165d9',NULL,NULL,'tests.releases.project.canvas.double','application/vnd.django-mqlite.celery+json',NULL,X'7B2261726773223A5B31305D2C226B7761726773223A7B7D2C22656D626564223A7B2263616C6C6261636B73223A6E756C6C2C226572726261636B73223A6E756C6C2C22636861696E223A5B7B227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C2261726773223A5B5D2C226B7761726773223A7B7D2C226F7074696F6E73223A7B227175657565223A226C61746572222C227461736B5F6964223A2263653761306639392D396434352D343063642D393336382D333939373362653631353362222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530227D2C227375627461736B5F74797065223A6E756C6C2C22696D6D757461626C65223A66616C73657D2C7B227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C2261726773223A5B5D2C226B7761726773223A7B7D2C226F7074696F6E73223A7B227175657565223A226C61746572222C22636F756E74646F776E223A333630302C227461736B5F6964223A2231396664376639352D373763302D343235352D396637392D356666366665623634643530222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530227D2C227375627461736B5F74797065223A6E756C6C2C22696D6D757461626C65223A66616C73657D5D2C2263686F7264223A6E756C6C7D2C2268656164657273223A7B226C616E67223A227079222C227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C226964223A2233336430643563322D623561382D343230392D383534382D656433326165393136356439222C22736861646F77223A6E756C6C2C22657461223A6E756C6C2C2265787069726573223A6E756C6C2C2267726F7570223A6E756C6C2C2267726F75705F696E646578223A6E756C6C2C2272657472696573223A302C2274696D656C696D6974223A5B6E756C6C2C6E756C6C5D2C22726F6F745F6964223A2233336430643563322D623561382D343230392D383534382D656433326165393136356439222C22706172656E745F6964223A6E756C6C2C226172677372657072223A222831302C29222C226B776172677372657072223A227B7D222C226F726967696E223A2267656E3733333940766D222C2269676E6F72655F726573756C74223A66616C73652C227265706C616365645F7461736B5F6E657374696E67223A302C227374616D7065645F68656164657273223A6E756C6C2C227374616D7073223A7B7D7D2C2270726F70657274696573223A7B22636F7272656C6174696F6E5F6964223A2233336430643563322D623561382D343230392D383534382D656433326165393136356439222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2264656C69766572795F6D6F6465223A322C227072696F72697479223A6E756C6C7D2C22636F6E74656E745F74797065223A226170706C69636174696F6E2F6A736F6E222C22617070223A2270726F6A656374227D',NULL,'{"status": "SUCCESS", "result": 20, "traceback": null, "children": [[["19fd7f95-77c0-4255-9f79-5ff6feb64d50", null], null]], "date_done": "2027-01-01T19:40:17.581146+00:00", "task_id": "33d0d5c2-b5a8-4209-8548-ed32ae9165d9"}',1767225600000,NULL,NULL,0,0,NULL,1767312000000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(49,'later','scheduled',0,NULL,0,1767229199999,1767225600000,0,0,0,NULL,NULL,0,0,NULL,NULL,'19fd7f95-77c0-4255-9f79-5ff6feb64d50','celery:next',NULL,'tests.releases.project.canvas.double','application/vnd.django-mqlite.celery+json',NULL,X'7B2261726773223A5B32305D2C226B7761726773223A7B7D2C22656D626564223A7B2263616C6C6261636B73223A6E756C6C2C226572726261636B73223A6E756C6C2C22636861696E223A5B7B227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C2261726773223A5B5D2C226B7761726773223A7B7D2C226F7074696F6E73223A7B227175657565223A226C61746572222C227461736B5F6964223A2263653761306639392D396434352D343063642D393336382D333939373362653631353362222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530227D2C227375627461736B5F74797065223A6E756C6C2C22696D6D757461626C65223A66616C73657D5D2C2263686F7264223A6E756C6C7D2C2268656164657273223A7B226C616E67223A227079222C227461736B223A2274657374732E72656C65617365732E70726F6A6563742E63616E7661732E646F75626C65222C226964223A2231396664376639352D373763302D343235352D396637392D356666366665623634643530222C22736861646F77223A6E756C6C2C22657461223A22323032372D30312D30315432303A34303A31372E3537393233342B30303A3030222C2265787069726573223A6E756C6C2C2267726F7570223A6E756C6C2C2267726F75705F696E646578223A6E756C6C2C2272657472696573223A302C2274696D656C696D6974223A5B6E756C6C2C6E756C6C5D2C22726F6F745F6964223A2233336430643563322D623561382D343230392D383534382D656433326165393136356439222C22706172656E745F6964223A2233336430643563322D623561382D343230392D383534382D656433326165393136356439222C226172677372657072223A222832302C29222C226B776172677372657072223A227B7D222C226F726967696E223A2267656E3733333940766D222C2269676E6F72655F726573756C74223A66616C73652C227265706C616365645F7461736B5F6E657374696E67223A302C227374616D7065645F68656164657273223A6E756C6C2C227374616D7073223A7B7D7D2C2270726F70657274696573223A7B22636F7272656C6174696F6E5F6964223A2231396664376639352D373763302D343235352D396637392D356666366665623634643530222C227265706C795F746F223A2236363034626531302D663764342D336562622D396464352D613732373731643230613530222C2264656C69766572795F6D6F6465223A322C227072696F72697479223A6E756C6C7D2C22636F6E74656E745F74797065223A226170706C69636174696F6E2F6A736F6E222C22617070223A2270726F6A656374227D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(50,'later','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'old name','before_rename.greet:cbe347ed6de65f6635b2f69c51f26ba169dd6ec85e5b6b31a87d551f468c2a9c',NULL,NULL,NULL,'before_rename.greet','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"later","options":"{\"message_id\": \"old name\"}"}',X'7B2261726773223A5B22416E6E225D2C226B7761726773223A7B7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(51,'later','active',0,NULL,0,1767225600000,1767225600000,0,0,0,NULL,NULL,0,0,'new name','before_rename.greet:fe61312c3bafaee84b2f9f75cdd9eb7df6ceecd385f0182dcb9052e8c9c181f0',NULL,NULL,NULL,'tests.releases.project.renamed.welcome','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"later","options":"{\"message_id\": \"new name\"}"}',X'7B2261726773223A5B22426F62225D2C226B7761726773223A7B7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(52,'parcels','dead_lettered',0,'deliver',0,1767225300000,1767225300000,0,0,0,NULL,NULL,1,1,'in doubt',NULL,NULL,NULL,'deliver','tests.releases.project.parcels.deliver','application/vnd.django-mqlite.task+json','{"backend":"default","mqlite.workflow":"run","mqlite.stores_starts":"true","first_queue":"parcels","options":"{\"max_attempts\": 1, \"group_id\": \"deliver\", \"message_id\": \"in doubt\"}"}',X'7B2261726773223A5B5D2C226B7761726773223A7B7D7D','[{"class":"django_mqlite.exceptions.WorkerDied","message":"its worker process is dead","delivery":1,"worker":"example:7373:a1b2","started_at":1767225300000,"failed_at":1767225300000}]',NULL,1767225300000,'MaxDeliveryCountExceeded','the worker of delivery 1 died',0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(53,'mqlite-mail-news','completed',0,NULL,0,1767225600000,1767225600000,0,1767225600000,0,NULL,'example:7339:7f36',1,0,NULL,NULL,'179883242220.7339.14161365862875664317@example',NULL,NULL,'mail','application/vnd.django-mqlite.mail+jsonl',NULL,X'7B2276657273696F6E223A20312C20226D61696C6572223A206E756C6C2C20226D6573736167655F6964223A20223C3137393838333234323232302E373333392E3134313631333635383632383735363634333137406578616D706C653E222C202264617465223A20224672692C203031204A616E20323032372031393A34303A3232202D30303030222C202266726F6D223A202273686F70406578616D706C652E636F6D222C2022726563697069656E7473223A205B22616E6E406578616D706C652E636F6D225D2C202273656E74223A207B22616E6E406578616D706C652E636F6D223A20224F4B227D7D',NULL,NULL,1767225600000,NULL,NULL,0,0,NULL,1767229200000,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(54,'mqlite-mail-news','scheduled',0,NULL,0,1767225609801,1767225600000,0,0,0,NULL,NULL,1,0,NULL,NULL,'179883242220.7339.14161365862875664317@example',NULL,NULL,'mail','application/vnd.django-mqlite.mail+jsonl',NULL,X'7B2276657273696F6E223A20322C20226D61696C6572223A206E756C6C2C20226D6573736167655F6964223A20223C3137393838333234323232302E373333392E3134313631333635383632383735363634333137406578616D706C653E222C202264617465223A20224672692C203031204A616E20323032372031393A34303A3232202D30303030222C202266726F6D223A202273686F70406578616D706C652E636F6D222C2022726563697069656E7473223A205B227A6F65406578616D706C652E636F6D225D2C20226F76657272696465735F726563697069656E7473223A20747275652C202269735F72656D61696E646572223A20747275652C2022756E636F6E6669726D6564223A20302C20227761735F72656675736564223A2066616C73657D0A7B2261747472696275746573223A207B227375626A656374223A20224E657773222C2022626F6479223A2022506C61696E205C7532373133222C202266726F6D5F656D61696C223A202273686F70406578616D706C652E636F6D222C2022746F223A205B226C697374222C205B22616E6E406578616D706C652E636F6D222C20227A6F65406578616D706C652E636F6D225D5D2C20226363223A205B226C697374222C205B5D5D2C2022626363223A205B226C697374222C205B5D5D2C20227265706C795F746F223A205B226C697374222C205B5D5D2C202265787472615F68656164657273223A205B2264696374222C205B5D5D2C20226174746163686D656E7473223A205B226C697374222C205B5D5D7D7D','[{"class":"smtplib.SMTPRecipientsRefused","message":"SMTP 450","traceback":"Traceback (most recent call last):\n  File \"django_mqlite/mail/attempt.py\", line 64, in offer\n    count = backend.send_messages([email])\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"django/core/mail/backends/smtp.py\", line 154, in send_messages\n    sent = self._send(message)\n           ^^^^^^^^^^^^^^^^^^^\n  File \"django/core/mail/backends/smtp.py\", line 173, in _send\n    self.connection.sendmail(\n  File \"smtplib.py\", line 901, in sendmail\n    raise SMTPRecipientsRefused(senderrs)\nsmtplib.SMTPRecipientsRefused: {''zoe@example.com'': (450, b''4.2.1 The mailbox is busy'')}\n\nThe above exception was the direct cause of the following exception:\n\ndjango_mqlite.utils.error_text.RedactedError: SMTP 450\n","delivery":1,"worker":"example:7339:7f36","started_at":1767225600000,"failed_at":1767225600000}]',NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(55,'parcels','dead_lettered',0,'labels',0,1767225600000,1767225600000,0,0,0,NULL,NULL,1,0,'discarded',NULL,NULL,NULL,'labels','tests.releases.project.parcels.print_label','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"parcels","options":"{\"message_id\": \"discarded\"}"}',X'7B2261726773223A5B22646973636172646564225D2C226B7761726773223A7B7D7D','[{"class":"django_mqlite.exceptions.Discarded","message":"the message was discarded","delivery":1,"worker":"example:7537:c884","started_at":1767225600000,"failed_at":1767225600000}]',NULL,1767225600000,'Discarded','during delivery 1',0,0,NULL,0,NULL,NULL,0);
INSERT INTO "mqlite_messages" VALUES(56,'parcels','scheduled',0,'labels',0,1767225630000,1767225600000,0,0,0,NULL,NULL,0,0,'follower',NULL,NULL,NULL,'labels','tests.releases.project.parcels.print_label','application/vnd.django-mqlite.task+json','{"backend":"default","first_queue":"parcels","options":"{\"message_id\": \"follower\"}"}',X'7B2261726773223A5B22666F6C6C6F776572225D2C226B7761726773223A7B7D7D',NULL,NULL,0,NULL,NULL,0,0,NULL,0,NULL,NULL,0);
CREATE TABLE mqlite_meta (
    key        TEXT    PRIMARY KEY,
    value      TEXT    NOT NULL,
    updated_at INTEGER NOT NULL CHECK (updated_at BETWEEN 0 AND 253402300799999)
) STRICT
;
INSERT INTO "mqlite_meta" VALUES('schema','1',1767225600000);
INSERT INTO "mqlite_meta" VALUES('home','{"location": {"address": "queue.sqlite3", "storage": ["queue.sqlite3 on example", "queue.sqlite3 with inode 2180727", "file 1:1"]}, "salt": "2f113445d9532f6ff476aea5feb0ea64", "digest": "3604e243"}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('schedule:hourly','{"definition": "every 3600 s", "position": 1767225600000, "paused": true, "last_id": 0, "last_tick": 0, "last_at": 0, "skipped_tick": 0, "error": ""}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('schedule-copy:hourly','{"definition": "every 3600 s", "position": 1767225600000, "paused": true, "last_id": 0, "last_tick": 0, "last_at": 0, "skipped_tick": 0, "error": ""}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.tasks.add default','{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,1,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.tasks.fail default','{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,2,2,0,0]],"last_failure":[1767225600000,2,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.tasks.return_an_object default','{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,3,2,0,0]],"last_failure":[1767225600000,3,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:removed.task default','{"periods":[[[1767225600000,0,1],[0,1],[0,1]]],"last_runs":[[1767225600000,4,2,0,0]],"last_failure":[1767225600000,4,2,0,0],"outcomes":[0,0,1,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[0,1767225600000]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('stopped','1767225600000',1767225600000);
INSERT INTO "mqlite_meta" VALUES('stopped-queues','{"default": 1767225600000, "once": 1767225600000, "flows": 1767225600000, "celery": 1767225600000, "later": 1767225600000, "mqlite-mail-news": 1767225600000}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('settled','{"outcomes": {"default": [[0, 0, 1], [0, 2, 3]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "parcels": [[0, 2, 1]], "mqlite-mail-news": [[0, 0, 1], [0, 1, 1]]}, "flow": {"default": [[117815040, 0, 1], [117815040, 2, 4], [117815040, 1, 3]], "once": [[117815040, 0, 2], [117815040, 2, 2]], "flows": [[117815040, 0, 1], [117815040, 2, 1]], "celery": [[117815040, 0, 1], [117815040, 2, 1]], "later": [[117815040, 0, 1], [117815040, 2, 1]], "parcels": [[117815020, 1, 1], [117815020, 2, 1]], "mqlite-mail-news": [[117815040, 0, 1], [117815040, 2, 2], [117815040, 1, 1]]}, "minutes": {"default": [[29453760, 0, 1], [29453760, 2, 4], [29453760, 3, 4], [29453760, 1, 3]], "once": [[29453760, 0, 2], [29453760, 2, 2], [29453760, 3, 2]], "flows": [[29453760, 0, 1], [29453760, 2, 1], [29453760, 3, 1]], "celery": [[29453760, 0, 1], [29453760, 2, 1], [29453760, 3, 1]], "later": [[29453760, 0, 1], [29453760, 2, 1], [29453760, 3, 1]], "parcels": [[29453755, 1, 1], [29453755, 2, 1], [29453755, 3, 1]], "mqlite-mail-news": [[29453760, 0, 1], [29453760, 2, 2], [29453760, 3, 2], [29453760, 1, 1]]}, "half_hours": {"default": [[981792, 0, 1], [981792, 1, 3]], "once": [[981792, 0, 2]], "flows": [[981792, 0, 1]], "celery": [[981792, 0, 1]], "later": [[981792, 0, 1]], "parcels": [[981791, 1, 1]], "mqlite-mail-news": [[981792, 0, 1], [981792, 1, 1]]}, "wait_classes": {"default": [[0, 0, 4]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "mqlite-mail-news": [[0, 0, 2]]}, "wait_ms": {"default": [[0, 0, 0]], "once": [[0, 0, 0]], "flows": [[0, 0, 0]], "celery": [[0, 0, 0]], "later": [[0, 0, 0]], "mqlite-mail-news": [[0, 0, 0]]}, "run_classes": {"default": [[0, 0, 4]], "once": [[0, 0, 2]], "flows": [[0, 0, 1]], "celery": [[0, 0, 1]], "later": [[0, 0, 1]], "mqlite-mail-news": [[0, 0, 2]]}, "run_ms": {"default": [[0, 0, 0]], "once": [[0, 0, 0]], "flows": [[0, 0, 0]], "celery": [[0, 0, 0]], "later": [[0, 0, 0]], "mqlite-mail-news": [[0, 0, 0]]}, "waits": {"default": [[2945376, 0, 4]], "once": [[2945376, 0, 2]], "flows": [[2945376, 0, 1]], "celery": [[2945376, 0, 1]], "later": [[2945376, 0, 1]], "mqlite-mail-news": [[2945376, 0, 2]]}, "runs": {"default": [[2945376, 0, 4]], "once": [[2945376, 0, 2]], "flows": [[2945376, 0, 1]], "celery": [[2945376, 0, 1]], "later": [[2945376, 0, 1]], "mqlite-mail-news": [[2945376, 0, 2]]}}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('matches:1767225600000:5f2563b8578c98b6','{"paid:69884193": [1, 0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.tasks.add flows','{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,41,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.canvas.double celery','{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,43,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.canvas.double later','{"periods":[[[1767225600000,1,0],[0,1],[0,1]]],"last_runs":[[1767225600000,48,0,0,0]],"last_failure":null,"outcomes":[1,0,0,0],"classes":[[0,1],[0,1]],"ms":[0,0],"streak":[1767225600000,0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('crashes','{"crashes": [["example:7373:a1b2", 1767225300000, [["parcels", 52, "tests.releases.project.parcels.deliver"]], 0, 0, null]]}',1767225300000);
INSERT INTO "mqlite_meta" VALUES('task:tests.releases.project.parcels.deliver parcels','{"periods":[[[1767225300000,0,1],[0],[0]]],"last_runs":[[1767225300000,52,2,0,0]],"last_failure":[1767225300000,52,2,0,0],"outcomes":[0,0,1,0],"classes":[[0],[0]],"ms":[0,0],"streak":[0,1767225300000]}',1767225300000);
INSERT INTO "mqlite_meta" VALUES('deaths','{"example:7373:a1b2": [1767225300000, "{\"host\": \"example\", \"boot_id\": \"00000000-0000-0000-0000-000000000000\", \"pid_namespace\": 4026531836, \"pid\": 7373, \"process_started_at\": 5438.21, \"queues\": [\"parcels\"], \"slots\": 8, \"in_flight\": 0, \"started_at\": 1767225300000, \"reaps\": true, \"memory\": 94294016, \"supervisor_pid\": 0, \"queue_slots\": {}, \"unknown_tasks\": [], \"import_errors\": [], \"alerts\": false, \"retry_errors\": {}, \"succeeded_at\": {}, \"prefetch\": 0, \"is_stopping\": false, \"mutes\": true}", 1767225300000]}',1767225300000);
INSERT INTO "mqlite_meta" VALUES('alerts','{"task parcels tests.releases.project.parcels.deliver": {"problem": {"code": "in_doubt", "text": "Run #52 of tests.releases.project.parcels.deliver has stopped at step \u201cship\u201d, which was interrupted and may have had its effect.", "advice": "Check that, and use `manage.py mqlite resume-run 52`.", "queue": "parcels", "task": "tests.releases.project.parcels.deliver", "schedule": "", "message": 52}, "began_at": 1767225600000, "gone_at": 0, "awaits_mail": false}}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('alerts-mailed','{"in_doubt task parcels tests.releases.project.parcels.deliver": 1767225600000}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('task:mail mqlite-mail-news','{"periods":[[[1767225600000,1,1],[0,2],[0,2]]],"last_runs":[[1767225600000,54,1,0,0],[1767225600000,53,0,0,0]],"last_failure":[1767225600000,54,1,0,0],"outcomes":[1,1,0,0],"classes":[[0,2],[0,2]],"ms":[0,0],"streak":[1767225600000,0]}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('worker:example:7537:c884','{"host": "example", "boot_id": "00000000-0000-0000-0000-000000000000", "pid_namespace": 4026531836, "pid": 7537, "process_started_at": 5442.93, "queues": ["parcels"], "slots": 2, "in_flight": 0, "started_at": 1767225600000, "reaps": true, "memory": 96772096, "supervisor_pid": 0, "queue_slots": {}, "unknown_tasks": [], "import_errors": [], "alerts": false, "retry_errors": {}, "succeeded_at": {}, "prefetch": 0, "is_stopping": false, "mutes": true}',1767225600000);
INSERT INTO "mqlite_meta" VALUES('hold:parcels w61e8d1e4597f8a2c0cb2bb253921bc720000000000000037','{"id": 55, "lock_duration_ms": 30000, "discarded_at": 1767225600000, "worker": "example:7537:c884", "line": "labels", "unique_key": null, "limit_key": null, "followers": [56]}',1767225630000);
CREATE TABLE mqlite_queues (
    name                  TEXT    PRIMARY KEY,
    kind                  TEXT    NOT NULL DEFAULT 'queue'
                                  CHECK (kind IN ('queue', 'subscription')),
    ordering_mode         TEXT    NOT NULL DEFAULT 'standard'
                                  CHECK (ordering_mode IN
                                         ('standard', 'group_fifo', 'strict_fifo')),
    lock_duration_ms      INTEGER NOT NULL DEFAULT 30000 CHECK (lock_duration_ms > 0),
    max_delivery_count    INTEGER NOT NULL DEFAULT 10    CHECK (max_delivery_count > 0),
    backoff_base_ms       INTEGER NOT NULL DEFAULT 1000    CHECK (backoff_base_ms >= 0),
    backoff_max_ms        INTEGER NOT NULL DEFAULT 3600000 CHECK (backoff_max_ms >= 0),
    default_ttl_ms        INTEGER NOT NULL DEFAULT 0 CHECK (default_ttl_ms >= 0),
    dead_letter_on_expire INTEGER NOT NULL DEFAULT 1 CHECK (dead_letter_on_expire IN (0, 1)),
    dedup_window_ms       INTEGER NOT NULL DEFAULT 0 CHECK (dedup_window_ms >= 0),
    retain_completed_ms   INTEGER NOT NULL DEFAULT 0 CHECK (retain_completed_ms >= 0),
    dlq_max_age_ms        INTEGER NOT NULL DEFAULT 0 CHECK (dlq_max_age_ms >= -1),
    dlq_max_count         INTEGER NOT NULL DEFAULT 0 CHECK (dlq_max_count >= -1),
    dlq_max_bytes         INTEGER NOT NULL DEFAULT 0 CHECK (dlq_max_bytes >= -1),
    max_in_flight         INTEGER NOT NULL DEFAULT 0 CHECK (max_in_flight >= 0),
    rate_count            INTEGER NOT NULL DEFAULT 0 CHECK (rate_count BETWEEN 0 AND 1000000),
    rate_period_ms        INTEGER NOT NULL DEFAULT 0
                                  CHECK (rate_period_ms BETWEEN 0 AND 31622400000),
    rate_tokens           INTEGER NOT NULL DEFAULT 0 CHECK (rate_tokens >= 0),
    rate_updated_at       INTEGER NOT NULL DEFAULT 0,
    paused                INTEGER NOT NULL DEFAULT 0 CHECK (paused IN (0, 1)),
    created_at            INTEGER NOT NULL,
    updated_at            INTEGER NOT NULL, max_in_flight_per_key INTEGER NOT NULL DEFAULT 0 CHECK (max_in_flight_per_key >= 0), key_rate_count INTEGER NOT NULL DEFAULT 0 CHECK (key_rate_count BETWEEN 0 AND 1000000), key_rate_period_ms INTEGER NOT NULL DEFAULT 0
        CHECK (key_rate_period_ms BETWEEN 0 AND 31622400000
               AND (key_rate_count = 0) = (key_rate_period_ms = 0)), fair INTEGER NOT NULL DEFAULT 0 CHECK (fair IN (0, 1)), last_turn INTEGER NOT NULL DEFAULT 1 CHECK (last_turn > 0),
    CHECK ((rate_count = 0) = (rate_period_ms = 0)),
    CHECK (rate_updated_at BETWEEN 0 AND 253402300799999),
    CHECK (created_at BETWEEN 0 AND 253402300799999),
    CHECK (updated_at BETWEEN 0 AND 253402300799999)
) STRICT
;
INSERT INTO "mqlite_queues" VALUES('default','queue','standard',30000,10,1000,3600000,0,1,3600000,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('jobs','queue','standard',30000,10,1000,3600000,0,1,0,3600000,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('groups','queue','group_fifo',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('strict','queue','strict_fifo',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('once','queue','standard',30000,10,1000,3600000,0,1,3600000,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('ticks','queue','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('flows','queue','standard',30000,10,1000,3600000,0,1,3600000,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('later','queue','standard',30000,10,1000,3600000,0,1,3600000,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('parcels','queue','group_fifo',30000,10,1000,3600000,0,1,3600000,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('mqlite-mail-news','queue','standard',30000,100,10000,3600000,0,1,0,3600000,0,0,0,3,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('celery','queue','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('mqlite-mail','queue','standard',30000,100,10000,3600000,0,1,0,0,0,0,0,3,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('paused','queue','standard',7000,2,1000,9000,0,0,0,0,0,-1,0,0,0,0,0,0,1,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('everything','subscription','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('paid','subscription','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('limited','queue','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,2,100,60000,5880000,1767225600000,0,1767225600000,1767225600000,0,0,0,0,1);
INSERT INTO "mqlite_queues" VALUES('customers','queue','standard',30000,10,1000,3600000,0,1,0,0,0,0,0,0,0,0,0,0,0,1767225600000,1767225600000,1,0,0,1,3);
CREATE TABLE mqlite_receive_attempts (
    queue      TEXT    NOT NULL REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    attempt_id TEXT    NOT NULL,
    leases     TEXT    NOT NULL,
    deleted    TEXT,
    expires_at INTEGER NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (queue, attempt_id)
) STRICT, WITHOUT ROWID
;
INSERT INTO "mqlite_receive_attempts" VALUES('customers','slot','[[32, "09f9928500aacf3c05be4aab539ea7ee0000000000000020"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('groups','locked head','[[18, "1b54bb5b7e245f62b8903128e8f088220000000000000012"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('groups','redriven','[[17, "4e6d65a88cce26290b0a97944ba3b7010000000000000011"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('jobs','abandoned','[[9, "dbbf8e344b13d10d86a7fc1910ebe14a0000000000000009"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('jobs','completed','[[8, "63feda77f2c0cd53215e39c78df0471d0000000000000008"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('jobs','deferred','[[11, "331eeb8cb5cbea5f370cb786a290e4c7000000000000000b"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('jobs','locked','[[12, "3d8a499296ab67fa6ca4c4ed68fe84f2000000000000000c"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('jobs','rejected','[[10, "2cbb170efaf2f6d0cdfc699e9c9f7f6e000000000000000a"]]',NULL,1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('limited','deleted','[[null]]','[[31, "limited", "active", 0, null, 0, 1767225600000, 1767225600000, 0, 1767225600000, 1767225630000, null, null, 1, 0, null, null, "deleted", null, null, null, "text/plain; charset=utf-8", null, "ZGVsZXRlZA==", null, null, 0, null, null]]',1767227400000);
INSERT INTO "mqlite_receive_attempts" VALUES('limited','progress','[[30, "d76b40ee528365cb8ce629f449d6926e000000000000001e"]]',NULL,1767227400000);
CREATE TABLE mqlite_settlement_receipts (
    message    INTEGER NOT NULL,
    lock_token TEXT    NOT NULL,
    queue      TEXT    NOT NULL,
    verb       TEXT    NOT NULL CHECK (verb = 'complete' OR verb = 'abandon' OR verb = 'reject' OR
                                       verb = 'defer'),
    arguments  TEXT    NOT NULL,
    expires_at INTEGER NOT NULL CHECK (expires_at BETWEEN 0 AND 253402300799999),
    PRIMARY KEY (message, lock_token)
) STRICT, WITHOUT ROWID
;
INSERT INTO "mqlite_settlement_receipts" VALUES(0,'6968e020b728fe1a9b20f24bcab104eb','limited','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(1,'w61393c27ab30e55404d36604a882eccd0000000000000001','default','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(2,'w1efa5b13b35cff5e339723c3a19f873b0000000000000002','default','abandon','null',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(3,'w8bd9f61645c661c0dd7caffe78be09230000000000000003','default','reject','["ReturnValueRefused", "TypeError: the return value is <object object at 0x7f4fc586f140>. Unsupported type: JSON would change or reject <class ''object''>"]',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(4,'w7c18b171c8de05b97218991a328262880000000000000004','default','abandon','null',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(5,'wd2093cfc25da15c277eac5b303f8796f0000000000000005','once','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(6,'wd977d674ae1fbfcfc8ba5375f5d620470000000000000006','once','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(8,'63feda77f2c0cd53215e39c78df0471d0000000000000008','jobs','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(9,'dbbf8e344b13d10d86a7fc1910ebe14a0000000000000009','jobs','abandon','60000',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(10,'2cbb170efaf2f6d0cdfc699e9c9f7f6e000000000000000a','jobs','reject','["Broken", "on purpose"]',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(11,'331eeb8cb5cbea5f370cb786a290e4c7000000000000000b','jobs','defer','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(17,'4e6d65a88cce26290b0a97944ba3b7010000000000000011','groups','reject','["Broken", ""]',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(41,'w9a6227e62cdbd4a582c947014708e9500000000000000029','flows','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(43,'wb230543565219e89388a84559bea791e000000000000002b','celery','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(45,'5865cf3ebaca483cf3f3fbf462a4056d000000000000002d','mqlite-mail','abandon','60000',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(48,'w02c0d39a71f3b2cea1c60d93965c91c80000000000000030','later','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(53,'w746154f2a04e5b78cb8b451a1f818d690000000000000035','mqlite-mail-news','complete','',1767227400000);
INSERT INTO "mqlite_settlement_receipts" VALUES(54,'wfe172538abd8d7e51ff5067ed21dac2c0000000000000036','mqlite-mail-news','abandon','null',1767227400000);
CREATE TABLE mqlite_steps (
    run         INTEGER NOT NULL REFERENCES mqlite_messages (id) ON DELETE CASCADE
                        DEFERRABLE INITIALLY DEFERRED,
    name        TEXT    NOT NULL,
    position    INTEGER NOT NULL DEFAULT 0,
    kind        TEXT    NOT NULL,
    state       TEXT    NOT NULL,
    ordinal     INTEGER NOT NULL DEFAULT 0,
    child       INTEGER,
    unseen      INTEGER NOT NULL DEFAULT 0,
    redriven    INTEGER NOT NULL DEFAULT 0,
    started_at  INTEGER NOT NULL,
    due         INTEGER NOT NULL DEFAULT 0,
    finished_at INTEGER NOT NULL DEFAULT 0,
    value       TEXT,
    PRIMARY KEY (run, name, position)
) STRICT
;
INSERT INTO "mqlite_steps" VALUES(40,':batch',0,'gather','open',1,NULL,0,0,1767225600000,0,0,NULL);
INSERT INTO "mqlite_steps" VALUES(40,':batch',1,'child','done',0,41,0,0,1767225600000,0,1767225600000,'{"sum":3}');
INSERT INTO "mqlite_steps" VALUES(40,':batch',2,'child','open',0,42,0,0,1767225600000,0,0,NULL);
INSERT INTO "mqlite_steps" VALUES(38,':state',0,'state','done',2,NULL,0,0,1767225600000,0,0,'{"begun": ["charge \u201c\u00e9\u201d"], "interrupted": ["charge \u201c\u00e9\u201d"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0}');
INSERT INTO "mqlite_steps" VALUES(38,'charge “é”',0,'step','done',2,NULL,0,0,1767225600000,0,1767225600000,'"charge waiting"');
INSERT INTO "mqlite_steps" VALUES(38,'packed',0,'wait','open',3,NULL,0,0,1767225600000,0,0,NULL);
INSERT INTO "mqlite_steps" VALUES(39,':state',0,'state','done',2,NULL,0,0,1767225600000,0,0,'{"begun": ["charge \u201c\u00e9\u201d"], "interrupted": ["charge \u201c\u00e9\u201d"], "ordinal": 2, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0}');
INSERT INTO "mqlite_steps" VALUES(39,'charge “é”',0,'step','done',2,NULL,0,0,1767225600000,0,1767225600000,'"charge sleeping"');
INSERT INTO "mqlite_steps" VALUES(39,'pause',0,'sleep','open',3,NULL,0,0,1767225600000,1767229200000,0,NULL);
INSERT INTO "mqlite_steps" VALUES(47,':state',0,'state','done',2,NULL,0,0,1767225600000,0,0,'{"begun": ["charge"], "interrupted": ["charge"], "ordinal": 2, "is_shielded": false, "is_receiving": true, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 1, "carried_cancel": 0}');
INSERT INTO "mqlite_steps" VALUES(47,'charge',0,'step','done',2,NULL,0,0,1767225600000,0,1767225600000,'"bill 2 47-1767225600000-8280fd0ab93bfa33"');
INSERT INTO "mqlite_steps" VALUES(47,'payment',0,'receive','open',3,NULL,0,0,1767225600000,0,0,'["paid"]');
INSERT INTO "mqlite_steps" VALUES(52,':state',0,'state','done',3,NULL,0,0,1767225300000,0,0,'{"begun": ["ship"], "interrupted": ["ship"], "ordinal": 3, "is_shielded": false, "is_receiving": false, "owes_compensation": false, "ahead": [], "inserted": [], "undoing": "", "warning": "", "restarts": 0, "carried_cancel": 0}');
INSERT INTO "mqlite_steps" VALUES(52,'pack',0,'step','done',2,NULL,0,0,1767225300000,0,1767225300000,'"pack"');
CREATE TABLE mqlite_subscriptions (
    subscription TEXT    PRIMARY KEY REFERENCES mqlite_queues (name) ON DELETE CASCADE,
    topic        TEXT    NOT NULL,
    filter       TEXT    NOT NULL DEFAULT '',
    expression   TEXT    NOT NULL DEFAULT '',
    created_at   INTEGER NOT NULL CHECK (created_at BETWEEN 0 AND 253402300799999)
) STRICT
;
INSERT INTO "mqlite_subscriptions" VALUES('everything','orders','','',1767225600000);
INSERT INTO "mqlite_subscriptions" VALUES('paid','orders','subject == "order.paid"','',1767225600000);
CREATE INDEX mqlite_messages_active ON mqlite_messages (queue, blocked, priority DESC, id,
                                                            state, visible_at)
     WHERE state = 'active'
    ;
CREATE INDEX mqlite_messages_locked ON mqlite_messages (queue, locked_until, id, state)
     WHERE state = 'locked'
    ;
CREATE INDEX mqlite_messages_scheduled ON mqlite_messages (queue, visible_at, id, state,
                                                               delivery_count)
     WHERE state = 'scheduled'
    ;
CREATE INDEX mqlite_messages_deferred ON mqlite_messages (queue, id, state)
     WHERE state = 'deferred'
    ;
CREATE INDEX mqlite_messages_dead ON mqlite_messages (queue, finished_at, id, state,
                                                          dead_letter_reason, error_class)
     WHERE state = 'dead_lettered'
    ;
CREATE INDEX mqlite_messages_died ON mqlite_messages (finished_at, id, state,
                                                          dead_letter_reason, error_class)
     WHERE state = 'dead_lettered'
    ;
CREATE INDEX mqlite_messages_completed ON mqlite_messages (queue, finished_at, id, state)
     WHERE state = 'completed'
    ;
CREATE INDEX mqlite_messages_kept ON mqlite_messages (kept_until)
     WHERE state = 'completed'
    ;
CREATE INDEX mqlite_messages_expiring ON mqlite_messages (expires_at)
     WHERE expires_at > 0 AND state IN ('active', 'deferred', 'scheduled')
    ;
CREATE UNIQUE INDEX mqlite_messages_head ON mqlite_messages (queue, line)
     WHERE line IS NOT NULL AND blocked = 0
       AND state IN ('active', 'locked', 'deferred', 'scheduled')
    ;
CREATE UNIQUE INDEX mqlite_messages_unique_key ON mqlite_messages (queue, unique_key)
     WHERE unique_key IS NOT NULL AND state IN ('active', 'locked', 'deferred', 'scheduled')
    ;
CREATE INDEX mqlite_messages_waiting ON mqlite_messages (queue, line, id)
     WHERE blocked = 1
    ;
CREATE INDEX mqlite_messages_message_id ON mqlite_messages (message_id)
     WHERE message_id IS NOT NULL
    ;
CREATE INDEX mqlite_messages_correlation_id ON mqlite_messages (correlation_id)
     WHERE correlation_id IS NOT NULL
    ;
CREATE INDEX mqlite_messages_group_id ON mqlite_messages (group_id)
     WHERE group_id IS NOT NULL
    ;
CREATE INDEX mqlite_messages_subject ON mqlite_messages (subject)
     WHERE subject IS NOT NULL
    ;
CREATE INDEX mqlite_subscriptions_topic ON mqlite_subscriptions (topic, subscription);
CREATE INDEX mqlite_dedup_expiry ON mqlite_dedup (expires_at);
CREATE INDEX mqlite_receipts_expiry ON mqlite_settlement_receipts (expires_at);
CREATE INDEX mqlite_attempts_expiry ON mqlite_receive_attempts (expires_at);
CREATE TRIGGER mqlite_line_join AFTER INSERT ON mqlite_messages
    WHEN NEW.blocked = 1
    BEGIN
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = NEW.id
           AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                            WHERE queue = NEW.queue AND line = NEW.line AND blocked = 0
                              AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    END;
CREATE TRIGGER mqlite_line_leave AFTER DELETE ON mqlite_messages
    WHEN OLD.line IS NOT NULL AND OLD.blocked = 0
         AND OLD.state IN ('active', 'locked', 'deferred', 'scheduled')
    BEGIN
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = (SELECT min(id) FROM mqlite_messages
                      WHERE queue = OLD.queue AND line = OLD.line AND blocked = 1);
    END;
CREATE TRIGGER mqlite_line_finish AFTER UPDATE OF state ON mqlite_messages
    WHEN OLD.line IS NOT NULL AND OLD.blocked = 0
         AND OLD.state IN ('active', 'locked', 'deferred', 'scheduled')
         AND NEW.state IN ('completed', 'dead_lettered')
    BEGIN
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = (SELECT min(id) FROM mqlite_messages
                      WHERE queue = OLD.queue AND line = OLD.line AND blocked = 1);
    END;
CREATE TRIGGER mqlite_line_return AFTER UPDATE OF state ON mqlite_messages
    WHEN NEW.line IS NOT NULL
         AND ((NEW.blocked = 1 AND OLD.state IN ('completed', 'dead_lettered'))
              OR (NEW.blocked = 0 AND OLD.state IN ('locked', 'deferred')
                  AND NEW.state IN ('active', 'scheduled')))
    BEGIN
        UPDATE mqlite_messages SET blocked = 1
         WHERE queue = NEW.queue AND line = NEW.line AND blocked = 0
           AND state IN ('active', 'locked', 'deferred', 'scheduled')
           AND state IN ('active', 'scheduled')
           AND id > (SELECT min(id) FROM mqlite_messages
                      WHERE queue = NEW.queue AND line = NEW.line AND blocked = 1);
        UPDATE mqlite_messages SET blocked = 0
         WHERE id = (SELECT min(id) FROM mqlite_messages
                      WHERE queue = NEW.queue AND line = NEW.line AND blocked = 1)
           AND NOT EXISTS (SELECT 1 FROM mqlite_messages
                            WHERE queue = NEW.queue AND line = NEW.line AND blocked = 0
                              AND state IN ('active', 'locked', 'deferred', 'scheduled'));
    END;
CREATE INDEX mqlite_messages_admitted
        ON mqlite_messages (queue, priority DESC, turn, id)
     WHERE turn <> 0 AND state || '' = 'active' AND NOT blocked
    ;
CREATE INDEX mqlite_messages_key
        ON mqlite_messages (queue, (coalesce('key:' || limit_key, 'group:' || line, '')), (state || ''), turn, priority DESC, id)
     WHERE turn IS NOT NULL AND finished_at = 0 AND NOT blocked
    ;
CREATE TRIGGER mqlite_key_join AFTER INSERT ON mqlite_messages
    WHEN NEW.turn IS NOT NULL
    BEGIN
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, ''),
               coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, ''), 0, 253402300799999
          FROM mqlite_queues WHERE name = NEW.queue AND NEW.state = 'active'
        ON CONFLICT DO NOTHING;
    END;
CREATE TRIGGER mqlite_key_change AFTER UPDATE OF state, blocked ON mqlite_messages
    WHEN NEW.turn IS NOT NULL
    BEGIN
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, ''),
               coalesce('key:' || NEW.limit_key, 'group:' || NEW.line, ''), 0, 253402300799999
          FROM mqlite_queues WHERE name = NEW.queue AND true
        ON CONFLICT DO NOTHING;
    END;
CREATE TRIGGER mqlite_key_leave AFTER DELETE ON mqlite_messages
    WHEN OLD.turn IS NOT NULL
    BEGIN
        INSERT INTO mqlite_dedup (queue, key, data_sha256, message, expires_at)
        SELECT name, 'turn:' || coalesce('key:' || OLD.limit_key, 'group:' || OLD.line, ''),
               coalesce('key:' || OLD.limit_key, 'group:' || OLD.line, ''), 0, 253402300799999
          FROM mqlite_queues WHERE name = OLD.queue AND OLD.finished_at = 0
        ON CONFLICT DO NOTHING;
    END;
CREATE INDEX mqlite_celery_due ON mqlite_celery (expires_at) WHERE expires_at IS NOT NULL;
CREATE TRIGGER mqlite_celery_died AFTER UPDATE OF state ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND NEW.state = 'dead_lettered' AND OLD.state <> 'dead_lettered'
           AND NEW.dead_letter_reason <> 'TaskFailed'
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 0,
                json_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                       'role', OLD.reply_to, 'reason', NEW.dead_letter_reason, 'error_class', NEW.error_class,
                       'description', NEW.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    END;
CREATE TRIGGER mqlite_celery_deleted AFTER DELETE ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state IN ('active', 'scheduled', 'deferred')
    BEGIN 
        INSERT INTO mqlite_celery (kind, name, expires_at, value, body)
        VALUES ('ended', CAST(OLD.id AS TEXT), 0,
                json_object('id', OLD.correlation_id, 'task', OLD.subject, 'queue', OLD.queue,
                       'role', OLD.reply_to, 'reason', 'Deleted', 'error_class', OLD.error_class,
                       'description', OLD.dead_letter_description), OLD.body)
            ON CONFLICT (kind, name, member) DO UPDATE SET value = excluded.value;
    END;
CREATE TRIGGER mqlite_celery_redriven AFTER UPDATE OF state ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state = 'dead_lettered'
    BEGIN 
        DELETE FROM mqlite_celery
         WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
        DELETE FROM mqlite_celery
         WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    END;
CREATE TRIGGER mqlite_celery_copied AFTER DELETE ON mqlite_messages WHEN OLD.content_type = 'application/vnd.django-mqlite.celery+json' AND OLD.state = 'dead_lettered'
    BEGIN 
        DELETE FROM mqlite_celery
         WHERE kind = 'ended' AND name = CAST(OLD.id AS TEXT) AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
        DELETE FROM mqlite_celery
         WHERE kind = 'result' AND name = OLD.correlation_id AND member = ''
           AND EXISTS (
               SELECT 1 FROM mqlite_messages AS m
                WHERE m.correlation_id = OLD.correlation_id AND m.id + 0 >= OLD.id
                  AND m.state || '' IN ('active', 'scheduled') AND m.errors IS NOT NULL);
    END;
CREATE TRIGGER mqlite_celery_sent AFTER INSERT ON mqlite_messages
    WHEN NEW.content_type = 'application/vnd.django-mqlite.celery+json'
     AND NEW.state IN ('active', 'scheduled') AND NEW.errors IS NULL
     AND EXISTS (SELECT 1 FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at)
    BEGIN
        DELETE FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at
               AND NEW.reply_to IS NULL
               AND CASE kind WHEN 'revoked' THEN CAST(value AS BIGINT) END
                   < NEW.enqueued_at - 10800000;
        UPDATE mqlite_messages
           SET reply_to = coalesce(reply_to, 'celery:next'), visible_at = enqueued_at
         WHERE id = NEW.id AND EXISTS (SELECT 1 FROM mqlite_celery
             WHERE kind = 'revoked' AND name = NEW.correlation_id AND member = ''
               AND expires_at + 0 > NEW.enqueued_at);
    END;
CREATE INDEX mqlite_steps_child ON mqlite_steps (child) WHERE child IS NOT NULL;
CREATE INDEX mqlite_steps_open ON mqlite_steps ((run + 0), (name || ''), position)
     WHERE state = 'open' AND kind = 'child'
    ;
CREATE INDEX mqlite_steps_unseen ON mqlite_steps ((run + 0)) WHERE unseen;
CREATE TRIGGER mqlite_child_end AFTER UPDATE OF state ON mqlite_messages
    WHEN NEW.reply_to LIKE 'workflow:%' AND NEW.state IN ('completed', 'dead_lettered')
    BEGIN
        UPDATE mqlite_steps
           SET state = CASE NEW.state WHEN 'completed' THEN 'done' ELSE 'failed' END,
               value = CASE NEW.state WHEN 'completed' THEN NEW.result
                       ELSE json_object('reason', NEW.dead_letter_reason, 'class', NEW.error_class,
                                        'message', NEW.dead_letter_description) END,
               finished_at = NEW.finished_at, unseen = 1
         WHERE child = NEW.id AND state = 'open';
    END;
CREATE TRIGGER mqlite_child_delete AFTER DELETE ON mqlite_messages
    WHEN OLD.reply_to LIKE 'workflow:%' AND OLD.state NOT IN ('completed', 'dead_lettered')
    BEGIN
        UPDATE mqlite_steps SET state = 'failed', value = '{"reason": "Deleted"}', unseen = 1
         WHERE child = OLD.id AND state = 'open';
    END;
CREATE TRIGGER mqlite_run_discard AFTER UPDATE OF state ON mqlite_messages
    WHEN NEW.state = 'dead_lettered' AND NEW.dead_letter_reason = 'Discarded'
    BEGIN
        UPDATE mqlite_steps SET unseen = 1
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'gather' AND state = 'open';
    END;
CREATE TRIGGER mqlite_steps_redrive AFTER UPDATE OF state ON mqlite_messages
    WHEN OLD.state = 'dead_lettered' AND NEW.state IN ('active', 'scheduled')
    BEGIN
        UPDATE mqlite_steps SET state = 'open', value = NULL, finished_at = 0
         WHERE child = NEW.id
           AND EXISTS (SELECT 1 FROM mqlite_steps AS step
                        WHERE step.run = mqlite_steps.run AND step.name = mqlite_steps.name
                          AND step.position = 0 AND step.state = 'open');
        UPDATE mqlite_steps SET state = 'open', redriven = 1, finished_at = 0
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'gather'
           AND state IN ('open', 'failed')
           AND ordinal = (SELECT max(ordinal) FROM mqlite_steps WHERE unlikely(run = NEW.id));
        DELETE FROM mqlite_steps
         WHERE unlikely(run = NEW.id) AND +position = 0 AND kind = 'step' AND state = 'failed'
           AND ordinal = (SELECT max(ordinal) FROM mqlite_steps WHERE unlikely(run = NEW.id));
    END;
CREATE INDEX mqlite_steps_waiting ON mqlite_steps ((kind || ''), (run + 0))
     WHERE kind || '' = 'event' OR state || '' = 'open' AND kind || '' <> 'child'
;
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('django_migrations',17);
INSERT INTO "sqlite_sequence" VALUES('mqlite_messages',57);
COMMIT;
