"""The store on SQLite, which has one writer at a time.

No statement may scan mqlite_messages; tests/plans checks each plan under misleading statistics.
Statements that find rows by id use CROSS JOIN and NOT INDEXED: with outdated statistics, the
planner would otherwise walk a partial index for each id.
"""

from ..base.sqlite import SQLite
from ..base.statement import Connection
from ..claim.sqlite import Claim
from ..common import Store, access_keys
from ..dead_letters.sqlite import DeadLetters
from ..enqueue.sqlite import Enqueue
from ..find.sqlite import Find
from ..leases.sqlite import Leases
from ..queues.sqlite import Queues
from ..settle.sqlite import Settle
from ..turns.sqlite import Turns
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
from .schedules import Schedules
from .schema import Schema
from .storage import Storage
from .sweeps import Sweeps
from .topics import Topics
from .workers import Workers


class AccessKeys(SQLite, access_keys.AccessKeys):
    """The access keys, whose statements are the same on both databases."""


class SQLiteStore(Store):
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
        self.round_trip = None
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
