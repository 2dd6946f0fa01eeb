"""The store on PostgreSQL, where many transactions write at the same time, at READ COMMITTED.

Each statement therefore guards the rows that it writes, and takes the locks of `locks` where a rule
concerns rows that another transaction may be about to store.

Statements that find rows by id write their guard as `state || '' = …`. The statistics of a queue
are often out of date, and the planner would walk a partial index that it believes to be empty.
Many poolers reject prepared statements, so the most frequent operations call the functions of
migration 0005, whose plans the server keeps.
"""

from ..base.postgresql import PostgreSQL
from ..base.statement import Connection
from ..claim.postgresql import Claim
from ..common import Store, access_keys
from ..dead_letters.postgresql import DeadLetters
from ..enqueue.postgresql import Enqueue
from ..find.postgresql import Find
from ..leases.postgresql import Leases
from ..queues.postgresql import Queues
from ..settle.postgresql import Settle
from ..turns.postgresql import Turns
from .activate import Activate
from .calls import Calls
from .debounce import Debounce
from .deletion import Deletion
from .discard import Discard
from .duplicates import Duplicates
from .explain import Explain
from .health import Health
from .holds import Holds
from .key_usage import KeyUsage
from .limits import Limits
from .lines import Lines
from .references import References
from .retention import Retention
from .round_trip import RoundTrip
from .schedules import Schedules
from .schema import Schema
from .storage import Storage
from .sweeps import Sweeps
from .topics import Topics
from .workers import Workers


class AccessKeys(PostgreSQL, access_keys.AccessKeys):
    """The access keys, whose statements are the same on both databases."""


class PostgreSQLStore(Store):
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.activate = Activate(self)
        self.calls = Calls(self)
        self.claim = Claim(self)
        self.dead_letters = DeadLetters(self)
        self.debounce = Debounce(self)
        self.deletion = Deletion(self)
        self.discard = Discard(self)
        self.duplicates = Duplicates(self)
        self.enqueue = Enqueue(self)
        self.round_trip = RoundTrip(self)
        self.explain = Explain(self)
        self.find = Find(self)
        self.health = Health(self)
        self.holds = Holds(self)
        self.key_usage = KeyUsage(self)
        self.access_keys = AccessKeys(self)
        self.leases = Leases(self)
        self.limits = Limits(self)
        self.lines = Lines(self)
        self.queues = Queues(self)
        self.references = References(self)
        self.retention = Retention(self)
        self.schedules = Schedules(self)
        self.schema = Schema(self)
        self.settle = Settle(self)
        self.storage = Storage(self)
        self.sweeps = Sweeps(self)
        self.topics = Topics(self)
        self.turns = Turns(self)
        self.workers = Workers(self)
