"""Write the golden schemas from the migrations; review the diff afterwards.

`MQLITE_TEST_ENGINE=postgresql` writes those of PostgreSQL.
"""

import os
from pathlib import Path
from tempfile import TemporaryDirectory


def main() -> None:
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    is_postgresql = os.environ.get("MQLITE_TEST_ENGINE") == "postgresql"
    with TemporaryDirectory() as directory:
        file = str(Path(directory) / "db.sqlite3")
        os.environ["MQLITE_TEST_DATABASE"] = "postgres" if is_postgresql else file
        # Nothing of Django before the environment names the database.
        import django  # noqa: PLC0415
        from django.core.management import call_command  # noqa: PLC0415
        from django.db import connection  # noqa: PLC0415

        from tests.support.schema import APP_TABLES, golden, schema_of  # noqa: PLC0415

        django.setup()
        call_command("migrate", verbosity=0)
        for app in (None, *APP_TABLES):
            golden(connection, app).write_text(schema_of(connection, app), encoding="utf-8")
        connection.close()


if __name__ == "__main__":
    main()
