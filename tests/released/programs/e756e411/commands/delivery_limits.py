"""Uses the new commands and flags for queues, and durations with units."""

import json
from typing import Any

from tests.released.programs.shell import Shell

HOUR = 3600
LIMITS = ("concurrency", "per_second", "burst", "group_concurrency", "group_per_second", "group_burst")


def program(shell: Shell) -> None:
    sets_limits(shell)
    holds(shell)
    serves_several_queues(shell)
    uses_units(shell)
    for order in ("running", "bytes", "dead_letters"):
        shell(f"queue list --prefix exports --sort {order} --json")


def read(shell: Shell, line: str) -> Any:
    """Returns the JSON output of a command. Unlike `shell`, the caller can then record exact values."""
    return json.loads(shell.run(f"{line} --json")[1])


def sets_limits(shell: Shell) -> None:
    shell("queue set exports concurrency=5 per_second=120/m burst=9")
    shell("queue set exports group_concurrency=2 group_per_second=1800/h group_burst=4")
    settings = read(shell, "queue stats exports")["settings"]
    shell.told("the limits", {name: settings[name] for name in LIMITS})
    shell("queue set exports --group acme concurrency=3 per_second=10/s")
    shell("queue set exports --group beta per_second=864/d")
    shell("queue pause exports --group late")
    shell.told("the exceptions", read(shell, "queue exceptions exports")["exceptions"])
    shell("queue exceptions exports --after acme --limit 1 --json")
    shell("queue send exports report --group late")
    shell("queue receive exports")
    shell("queue resume exports --group late")
    shell("queue receive exports --ack", prints=True)
    shell("queue set exports --group acme --reset")
    shell.told("the groups", [each["group"] for each in read(shell, "queue exceptions exports")["exceptions"]])


def holds(shell: Shell) -> None:
    for group in ("acme", "beta"):
        shell("queue send calls call --group $group", group=group)
    delivery = shell("queue receive calls --visibility 1h").split()[0]
    shell("queue nack $delivery --hold group --delay 2h", delivery=delivery)
    shell("queue run --hold group --delay 3h --idle 1s calls -- sh -c 'exit 75'")
    held = read(shell, "queue exceptions calls")["exceptions"]
    shell.told("the hours of the holds", [[each["group"], round(each["held_for_s"] / HOUR)] for each in held])

    shell("queue send calls call")
    delivery = shell("queue receive calls --visibility 1h").split()[0]
    shell("queue nack $delivery --hold queue --delay 1d", delivery=delivery)
    shell("queue send calls next")
    shell("queue receive calls")
    shell("queue resume calls")
    shell("queue receive calls --ack", prints=True)


def serves_several_queues(shell: Shell) -> None:
    for line in (
        "queue receive team:a team:b --max 4 --ack",
        "queue receive team:b team:a --strict --max 4 --ack",
        "queue run --queue team:b --queue team:a --strict --idle 1 -- printenv MUFAKAT_QUEUE",
        "queue run --prefix team: --idle 1 -- cat",
        "queue receive --prefix team: --max 4 --visibility 1h",
    ):
        for queue in ("team:a", "team:b"):
            shell("queue send $queue - --lines --text", stdin=f"first of {queue}\nsecond of {queue}\n", queue=queue)
        shell(line, prints=True)
    shell("queue receive --prefix team:")


def uses_units(shell: Shell) -> None:
    shell("lock acquire nightly --owner me --ttl 1d")
    shell.told("the hours of a lock", round(read(shell, "lock status nightly")["holders"][0]["expires_in_s"] / HOUR))
    shell("cache put banner halo --ttl 15m")
    shell("queue send later 1 --delay 1h --ttl 2d")
    shell("queue schedule rare later 1 --every 300d1h30m15s")
    shell.told("the interval", read(shell, "queue schedules --prefix rare")["schedules"][0]["every"])
    shell("queue schedules --failing --json")
