"""Scenarios of the commands that change running nodes."""

import re
from itertools import count
from unittest.mock import patch

from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all
from mufakat_server.services.tools.transfer import writer
from tests.cluster.servers import Servers
from tests.cluster.tools import GROUPS, ask, call, reasons, running_cluster, wait_raised, wait_until
from tests.services.crash_injection import run_until

from .on_disks import remove
from .scenario import Scenario

ASKS_FOR_RESTORE = re.compile("waits for `mufakat restore|`mufakat restore` was interrupted")


class OnCluster(Scenario):
    """Three nodes of `mufakat up`. A state in between must keep serving the earlier writes."""

    def set_up(self):
        self.cluster = self.stack.enter_context(running_cluster(self.home.root))
        self.port, self.numbers, self.written = self.cluster.port("node1"), count(), []
        wait_raised(self.port)

    def backend(self):
        return self.cluster.surroundings.require_backend()

    def state(self):
        return self.nodes()

    def nodes(self):
        view = cluster_view_of(self.backend())
        return {each.id: (each.memberships, each.process.is_running, bool(each.reasons())) for each in view.nodes}

    def check_in_between(self, state):
        key = f"key{next(self.numbers)}"
        for path, body in (
            ("/lock/acquire", {"key": key, "client_id": "me", "ttl": 3_000}),
            ("/queue/push", {"queue": key, "payload": key}),
            ("/cache/put", {"key": key, "val": key}),
        ):
            assert ask(self.port, path, body)[1]["ok"]
        self.written.append(key)
        for each in self.written:
            assert ask(self.port, f"/lock/status?key={each}")[1]["holders"]
            assert ask(self.port, "/cache/get", {"key": each})[1]["val"] == each
            assert ask(self.port, f"/queue/stats?queue={each}")[1]["ready"] == 1

    def scale(self, size):
        """Leaves no data of removed nodes, so that each run has the same steps."""
        self.succeed("scale", size)
        remove(*(self.home.root / "combined" / f"node{number}" for number in range(size + 1, 6)))
        wait_until(lambda: [not is_unready for *_, is_unready in self.nodes().values()] == [True] * size)

    def paths(self):
        # A node that ran only for a moment has not written all its files.
        notes = ("LAST_RUN", "ELECTIONS", "CLUSTER", "RELEASE", ".audit")
        return {each for each in super().paths() if not each.endswith(notes)}

    def is_settled(self, state):
        """Returns False while a running member catches up."""
        running = [(memberships, is_unready) for memberships, is_running, is_unready in state.values() if is_running]
        return not any(is_unready or "learner" in memberships.values() for memberships, is_unready in running)


class AddMember(OnCluster):
    command = ("member", "add", "node4")

    def arrange(self):
        self.scale(3)


class RemoveMember(OnCluster):
    command, nothing_to_do = ("member", "remove", "node4"), "is not a member"

    def arrange(self):
        self.scale(3)
        self.scale(4)


class ScaleUp(OnCluster):
    command = ("scale", "5")

    def arrange(self):
        self.scale(3)


class ScaleDown(OnCluster):
    command = ("scale", "3")

    def arrange(self):
        self.scale(3)
        self.scale(5)


class SetMoreMembers(OnCluster):
    """The new nodes have not started yet."""

    sizes = (3, 5)

    def set_up(self):
        super().set_up()
        self.command = self.setting(self.sizes[1])

    def setting(self, size):
        return "member", "set", ",".join(f"node{each + 1}=127.0.0.1:{self.port + each}" for each in range(size))

    def arrange(self):
        self.succeed(*self.setting(self.sizes[0]))
        wait_until(lambda: [len(each[0]) for each in self.nodes().values()] == [len(GROUPS)] * self.sizes[0])


class SetFewerMembers(SetMoreMembers):
    sizes = (5, 3)


class Repair(OnCluster):
    """Two groups of node3 are damaged."""

    command, nothing_to_do = ("repair", "node3"), "Nothing is damaged"

    def arrange(self):
        data_dir, port = self.cluster.data_dir("node3"), self.cluster.port("node3")
        self.succeed("stop", "node3")
        remove(*data_dir.glob("*.damaged-*"))
        for group in ("lock", "cache"):
            (data_dir / group / "INCARNATION").write_text("damaged")
        self.mufakat("start", "node3")
        wait_until(lambda: {*reasons(port)} == {"lock", "cache"})

    def state(self):
        asides = self.cluster.data_dir("node3").glob("*.damaged-*")
        return self.nodes(), sorted(each.name.partition(".")[0] for each in asides)

    def is_settled(self, state):
        return super().is_settled(state[0])

    def check_in_between(self, state):
        super().check_in_between(state)
        if not state[1]:
            assert "`mufakat repair node3`" in reasons(self.cluster.port("node3"))["lock"]


class RepairByAddress(Repair):
    """The operator restarts the node afterwards, so it still reports its damage."""

    def set_up(self):
        super().set_up()
        self.command = ("repair", "node3", "--node", f"127.0.0.1:{self.port}")

    def arrange(self):
        self.succeed("restart", "node3")
        self.scale(3)
        super().arrange()

    def is_settled(self, state):
        return True


class KeepBackups(OnCluster):
    OLD = tuple(f"mufakat-202{year}0101T000000Z.zip" for year in range(3))

    def set_up(self):
        super().set_up()
        self.backups = self.folder / "backups"
        self.command = ("backup", "--keep", "2", self.backups)

    def arrange(self):
        remove(self.backups)
        self.backups.mkdir()
        for name in self.OLD:
            self.succeed("backup", self.backups / name)

    def state(self):
        """Returns the number of backups, and whether one is new."""
        files = [*self.backups.glob("*.zip")]
        assert all(len(verify_all(each)) == len(GROUPS) for each in files)
        return len(files), any(each.name not in self.OLD for each in files)

    def is_settled(self, state):
        return True

    def check_in_between(self, state):
        assert state in ((3, True), (4, True))


class Export(OnCluster):
    KEYS = tuple(f"key{number}" for number in range(6))

    def set_up(self):
        super().set_up()
        assert ask(self.port, "/cache/mput", {"items": [{"key": each, "val": each} for each in self.KEYS]})[1]["ok"]
        self.file = self.folder / "dump.rdb"
        self.command = ("export", self.file)

    def arrange(self):
        self.file.write_bytes(b"older")

    def state(self):
        content = self.file.read_bytes()
        return content if content == b"older" else [each.encode() in content for each in self.KEYS]

    def is_settled(self, state):
        return True

    check_in_between = Scenario.check_in_between


class Import(Export):
    """An import writes into a cache that keeps serving, so it may stop after any batch of whole keys."""

    def set_up(self):
        super().set_up()
        self.succeed(*self.command)
        self.stack.enter_context(patch.object(writer, "BATCH_KEYS_MAX", 3))
        self.command = ("import", self.file)

    def arrange(self):
        for key in self.KEYS:
            ask(self.port, "/cache/delete", {"key": key})

    def state(self):
        return [ask(self.port, "/cache/get", {"key": key})[1].get("val") for key in self.KEYS]

    def check_in_between(self, state):
        assert all(value in (None, key) for key, value in zip(self.KEYS, state, strict=True))


class RestoreIntoNodes(Scenario):
    """Three empty nodes wait for a backup."""

    IDS = ("n1", "n2", "n3")
    FINISH = "POST /admin/restore/finish"
    groups = ("lock", "cache")

    def set_up(self):
        servers = Servers(self.folder, groups=",".join(self.groups), auth_tokens="")
        self.servers, backup = self.stack.enter_context(servers), self.folder / "all.zip"
        servers.start(*self.IDS)
        servers.wait_ready(*self.IDS)
        servers.ask("n1", "/lock/acquire", {"key": "A", "client_id": "me", "ttl": 3_000})
        if "cache" in self.groups:
            servers.ask("n1", "/cache/put", {"key": "A", "val": "kept"})
        address = f"127.0.0.1:{servers.ports['n1']}"
        absent = [f"--without={group}" for group in ("lock", "queue", "cache") if group not in self.groups]
        self.succeed("backup", "--node", address, *absent, backup)
        servers.settings["bootstrap"] = "backup"
        self.command = ("restore", backup, "--node", address, "--timeout", "60")

    def arrange(self):
        self.servers.wipe(*self.IDS)
        for id in self.IDS:
            (self.folder / f"{id}.log").unlink()
        self.start()

    def start(self):
        self.servers.start(*self.IDS)
        wait_until(lambda: all(map(self.status, self.IDS)))

    def status(self, id):
        try:
            return call(self.servers.ports[id], "/status")[1]
        except OSError:
            return None

    def state(self):
        return {(id, group): self.content(id, group) for id in self.IDS for group in self.groups}

    def content(self, id, group):
        if not (status := self.status(id)):
            return "restarting"
        if group in status["not_ready"]:
            return "empty" if group in status["empty"] else "not ready"
        if group == "lock":
            return "kept" if self.servers.ask(id, "/lock/status?key=A")["holders"] else "lost"
        return self.servers.ask(id, "/cache/get", {"key": "A"}).get("val", "lost")

    def is_settled(self, state):
        return {*state.values()} == {"kept"}

    def check_in_between(self, state):
        """No group may serve without its data. It either gets ready, or its empty nodes name the command."""

        def is_explained(group):
            statuses = [*filter(None, map(self.status, self.IDS))]
            why = [each["not_ready"][group] for each in statuses if group in each["not_ready"]]
            return len(statuses) == len(self.IDS) and (not why or any(map(ASKS_FOR_RESTORE.search, why)))

        assert {*state.values()} <= {"restarting", "empty", "not ready", "kept"}
        wait_until(lambda: all(map(is_explained, self.groups)))

    def lose_power(self, run):
        """Kills and starts all nodes, after they have done what the command has asked for."""

        def restarts():
            return sum((self.folder / f"{id}.log").read_text().count('"serving"') - 1 for id in self.IDS)

        wait_until(lambda: restarts() >= run.done.count(self.FINISH))
        self.servers.kill(*self.IDS)
        self.start()


class RestoreAndPowerLoss(RestoreIntoNodes):
    """The command and the nodes share a host, which loses power."""

    groups = ("lock",)

    def after_kill(self, run):
        self.lose_power(run)


class RepeatedRestore(RestoreIntoNodes):
    """The power was lost when only one node had the backup. Now the repetition is killed."""

    groups = ("lock",)

    def set_up(self):
        super().set_up()
        super().arrange()
        self.interrupted_at = run_until(-1, lambda: self.succeed(*self.command)).done.index(self.FINISH) + 1

    def arrange(self):
        super().arrange()
        self.lose_power(run_until(self.interrupted_at, lambda: self.succeed(*self.command)))
