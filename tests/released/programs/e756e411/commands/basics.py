"""Uses the `mufakat` commands for locks, queues, the cache and monitoring."""

from contextlib import ExitStack

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    locks(shell)
    runs_under_a_lock(shell)
    queues(shell)
    looks_after_queues(shell)
    cache(shell)
    watches_over_the_cluster(shell)


def locks(shell: Shell) -> None:
    token = shell("lock acquire A --ttl 60 --wait 0", prints=True)
    shell("lock acquire A")
    shell("lock renew A --ttl 60 $token", token=token)
    shell("lock release A $token", token=token, prints=True)
    shell("lock release A $token", token=token)
    shell("lock acquire A --owner me --shared --json")
    shell("lock acquire A --owner you --shared --json --wait 1")
    shell("lock acquire A --json")
    shell("lock renew A --owner me --ttl 60 --json")
    shell("lock status A --json")
    shell("lock status A")
    shell("lock list --prefix A --limit 1 --json")
    shell("lock list --after A --json")
    shell("lock graph A --limit 10 --json")
    shell("lock graph --owner me --json")
    shell("lock graph --after 0 --json")
    shell("lock release A --owner me --json")
    shell("lock force-release A --owner you --json")
    shell("lock force-release A")


def runs_under_a_lock(shell: Shell) -> None:
    shell("lock run --wait 1 --ttl 10 B -- echo done", prints=True)
    shell("lock run --shared B -- sh -c 'exit 7'")
    shell("lock run B -- no-such-command")
    shell("lock acquire B")
    shell("lock run --wait 0 B -- true")
    shell("lock run")


def queues(shell: Shell) -> None:
    shell("queue send mail hello --delay 0 --priority 3 --ttl 60 --key 4711", prints=True)
    shell("queue send mail hello --delay 0 --priority 3 --ttl 60 --key 4711 --json")
    shell("queue send mail 7 --text --json")
    shell("queue send mail -", stdin='{"a": 1}')
    (shell.folder / "value.json").write_text("[1]")
    shell("queue send mail @$folder/value.json")
    shell("queue peek mail --state ready --limit 2 --json")
    shell("queue peek mail --contains hell --json")
    shell("queue peek mail --after 0 --json")
    shell("queue peek mail --id 999 --json")
    name = shell("queue receive mail --wait 1 --visibility 60", prints=True).split()[0]
    shell("queue ack $name", name=name)
    shell("queue ack $name", name=name)
    shell("queue receive mail --max 1 --ack --json")
    name = shell("queue receive mail", prints=True).split()[0]
    shell("queue nack --delay 0 --json $name", name=name)
    name = shell("queue receive mail").split()[0]
    shell("queue nack --dead $name", name=name)
    shell("queue receive mail --ack", prints=True)
    shell("queue receive mail")


def looks_after_queues(shell: Shell) -> None:
    shell("queue redrive mail --json")
    shell("queue redrive mail 999")
    shell("queue pause mail --json")
    shell("queue receive mail")
    shell("queue resume mail --json")
    shell("queue stats mail --json")
    shell("queue list --prefix ma --limit 1 --json")
    shell("queue list --after mail --json")
    shell("queue send jobs one")
    shell("queue run --concurrency 1 --idle 0.1 jobs -- cat", prints=True)
    shell("queue purge mail --state ready --yes --json")
    shell("queue purge mail --yes", prints=True)


def cache(shell: Shell) -> None:
    version = shell('cache put user:7 \'{"name": "Arya"}\' --ttl 60 --tag users --if-version 0', prints=True)
    shell("cache put user:7 x --if-version 0 --json")
    shell("cache put text 7 --text --json")
    shell("cache get user:7", prints=True)
    shell("cache get text", prints=True)
    shell("cache get text --json")
    shell("cache get none")
    shell("cache incr visits --by 2 --ttl 60", prints=True)
    shell("cache incr visits --json")
    shell("cache incr text")
    shell("cache line user:7 --json")
    shell("cache lines --prefix user: --limit 1 --json")
    shell("cache lines --after user:7 --json")
    shell("cache delete user:7 --if-version $version", version=version)
    shell("cache delete user:7 --json")
    shell("cache put user:8 8 --tag users")
    shell("cache invalidate users", prints=True)
    shell("cache invalidate users --json")
    with shell.until_interrupted("cache watch user:9 --json") as next_line:
        next_line()
        shell("cache put user:9 9")
        next_line()


def watches_over_the_cluster(shell: Shell) -> None:
    shell("status --json")
    shell("doctor --json")
    shell("doctor")
    for name in ("bash", "zsh", "fish", "powershell"):
        shell(f"completion {name}")
    shell("--version")
    shell("--help")
    shell("-h")
    shell("lock aquire A")
    shell("lock acquire")
    with ExitStack() as running:
        lines = ("status --watch", "watch --json", "top --json", "cache watch --prefix user: --json")
        for next_line in [running.enter_context(shell.until_interrupted(line)) for line in lines]:
            next_line()
    shell("lock list --token of-no-use --node http://$node")
    shell("lock list --token of-no-use --nodes http://$node")
    shell("lock list --ca none.pem")
    shell.environ |= {"MUFAKAT_NODES": shell.addresses[0], "MUFAKAT_TOKEN": "of-no-use"}
    shell("lock list --json")
