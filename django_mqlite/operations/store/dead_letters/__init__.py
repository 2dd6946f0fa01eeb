from ....store import FeatureStore
from .common import DeadLetters
from .postgresql import PostgreSQLDeadLetters
from .sqlite import SQLiteDeadLetters

dead_letters_store = FeatureStore[DeadLetters](SQLiteDeadLetters, PostgreSQLDeadLetters)
