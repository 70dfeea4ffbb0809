"""The library's client, as far as a command needs it."""

from mufakat._client.base import ClientBase
from mufakat._connection.light import LightConnector


class CommandClient(ClientBase):
    """Has the retries, the failover and the errors of `mufakat.Client`, but imports much less.

    A command that needs a `Lock`, a `Queue` or a `Cache` imports that class, and passes this client to it.
    """

    _connector = LightConnector
