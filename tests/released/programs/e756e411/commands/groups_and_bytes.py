"""Uses the commands for one message group, bytes, copies and a forced release."""

import json
from typing import Any

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    serves_one_group(shell)
    passes_bytes(shell)
    for flags in ("--evictable", "--ttl 1h --no-evictable"):
        shell(f"cache put page 1 {flags}")
        shell.told("evictable", read(shell, "cache line page")["evictable"])
    token = shell("lock acquire archive --shared --owner seen")
    shell("lock acquire archive --shared --owner later")
    for _ in range(2):
        shell("lock force-release archive --max-token $token", token=token)
    shell.told("the holders", [each["owner"] for each in read(shell, "lock status archive")["holders"]])
    for line in ("queue stats missing", "queue peek missing", "queue set tenants max_dead=null"):
        shell(line)
    shell("lock run --once 15m archive -- true")


def read(shell: Shell, line: str) -> Any:
    """Returns the JSON output of a command. Unlike with `shell`, the caller can then record exact values."""
    return json.loads(shell.run(f"{line} --json")[1])


def serves_one_group(shell: Shell) -> None:
    shell("queue send tenants - --lines --group acme", stdin="1\n" * 12)
    shell("queue send tenants - --lines --group beta", stdin="2\n" * 2)
    shell.told("the peeked messages in a pipe", len(read(shell, "queue peek tenants")["messages"]))
    delivery = shell("queue receive tenants --visibility 1h").split()[0]
    shell("queue nack $id --dead", id=delivery.partition(":")[0])
    shell("queue nack $delivery --dead", delivery=delivery)
    shell("queue groups tenants --top 1 --json")
    shell("queue peek tenants --group beta --json")
    shell("queue stats tenants --group beta --json")
    for group in ("beta", "acme"):
        shell.told(f"the redriven letters of {group}", shell(f"queue redrive tenants --group {group}"))
    shell.told("the purged messages", shell("queue purge tenants --group acme --yes"))
    shell("queue move tenants moved --group beta")
    shell.told("the moved message", shell("queue receive moved --wait 60 --ack"))


def passes_bytes(shell: Shell) -> None:
    shell("cache put --raw logo -", stdin="GIF\n")
    shell.told("the bytes as JSON", shell("cache get logo"))
    shell("cache get --raw logo", prints=True)
    for line in ("queue receive logos --raw --ack", "queue run --raw --idle 1 logos -- base64"):
        for _ in range(2):
            shell("queue send logos - --raw --once logo --until-started", stdin="GIF\n")
        shell(line, prints=True)
    shell("queue schedule logo logos GIF --raw --every 300d --once logo --until-started")
    (schedule,) = read(shell, "queue schedules --prefix logo")["schedules"]
    shell.told("the schedule", [schedule["payload"], schedule["dedup"]])
