from ....store import FeatureStore
from .common import Find
from .postgresql import PostgreSQLFind
from .sqlite import SQLiteFind

find_store = FeatureStore[Find](SQLiteFind, PostgreSQLFind)
