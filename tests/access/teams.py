"""A fake cluster whose clients have tokens with prefixes, but without names."""

from contextlib import asynccontextmanager

from mufakat_server.common.settings.tokens import Tokens, parse_tokens
from mufakat_server.services.base.replicated.envelope import unpack_command
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from tests.services.cluster import serving_cluster

#: The last version in which keys are stored under default names.
OLD = 9
A, B = "client prefix=a: token=secret-of-a", "client prefix=b: token=secret-of-b"
#: Another token with the rights of `B`.
TWIN = "client prefix=b: token=secret-of-twin"


class Teams:
    """Sends the requests of several teams to a fake cluster, and records the keys in its log."""

    def __init__(self, cluster):
        self.cluster, self.log, self.keys = cluster, cluster.log, []
        append = self.log.commit

        def record(entry):
            self.keys.append(unpack_command(entry)[2])
            return append(entry)

        self.log.commit = record

    def restart(self, *lines):
        for context in self.cluster.hosts.values():
            context.tokens = Tokens(parse_tokens(",".join(lines)))

    def reload(self, *lines):
        for context in self.cluster.hosts.values():
            context.tokens.replace(parse_tokens(",".join(lines)))

    def upgrade(self):
        self.log.apply(RaiseVersion(KNOWN))

    async def push(self, team, key="k", payload=1, queue="b:jobs", **options):
        body = {"queue": queue, "payload": payload}
        return await self.cluster.post("/queue/push", body, headers=headers(team, key), **options)


def headers(team, key):
    return {"Authorization": f"Bearer secret-of-{team}", "Idempotency-Key": key}


@asynccontextmanager
async def serving_teams(service):
    async with serving_cluster(service, ("node1", "node2"), version=OLD) as cluster:
        teams = Teams(cluster)
        teams.restart(A, B)
        yield teams


def replayed(answer):
    return {**answer, "replayed": True}
