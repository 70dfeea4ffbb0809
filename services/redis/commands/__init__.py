"""Implements the Redis commands. Importing this package registers them in `services.redis.table`."""

from mufakat_server.services.redis.commands import bitmaps as bitmaps
from mufakat_server.services.redis.commands import connections as connections
from mufakat_server.services.redis.commands import discovery as discovery
from mufakat_server.services.redis.commands import hashes as hashes
from mufakat_server.services.redis.commands import keys as keys
from mufakat_server.services.redis.commands import keyspace as keyspace
from mufakat_server.services.redis.commands import lists as lists
from mufakat_server.services.redis.commands import pubsub as pubsub
from mufakat_server.services.redis.commands import scripts as scripts
from mufakat_server.services.redis.commands import sets as sets
from mufakat_server.services.redis.commands import sorted_algebra as sorted_algebra
from mufakat_server.services.redis.commands import sorted_ranges as sorted_ranges
from mufakat_server.services.redis.commands import sorted_sets as sorted_sets
from mufakat_server.services.redis.commands import sorting as sorting
from mufakat_server.services.redis.commands import stream_groups as stream_groups
from mufakat_server.services.redis.commands import stream_info as stream_info
from mufakat_server.services.redis.commands import stream_reads as stream_reads
from mufakat_server.services.redis.commands import streams as streams
from mufakat_server.services.redis.commands import strings as strings
from mufakat_server.services.redis.commands import transactions as transactions
