"""Implements the Redis commands. Importing this package registers them in `services.redis.table`."""

from mufakat_server.services.redis.commands import connections as connections
from mufakat_server.services.redis.commands import discovery as discovery
from mufakat_server.services.redis.commands import keys as keys
from mufakat_server.services.redis.commands import keyspace as keyspace
from mufakat_server.services.redis.commands import scripts as scripts
from mufakat_server.services.redis.commands import strings as strings
from mufakat_server.services.redis.commands import transactions as transactions
