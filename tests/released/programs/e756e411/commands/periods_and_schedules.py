"""Uses the `mufakat` commands for locks, queues, schedules and moves."""

from datetime import UTC, datetime, timedelta

from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    locks(shell)
    queues(shell)
    schedules(shell)
    moves(shell)


def locks(shell: Shell) -> None:
    shell("lock acquire pool --owner me --slots 3 --take 2 --json")
    shell("lock acquire pool --slots 3 --take 2")
    shell("lock run --wait 0 --slots 3 --take 1 pool -- echo ran", prints=True)
    shell("lock run --wait 0 --also pool free -- echo ran", prints=True)
    shell("lock run --wait 0 --also other free -- echo ran", prints=True)
    shell("lock list --contains oo --json")
    shell("lock list --sort waiting --json")
    token = shell("lock acquire daily --period 2026-12-20")
    shell("lock release daily --done $token", token=token)
    shell("lock acquire daily --period 2026-12-20")
    shell("lock run --once 2026-12-20 daily -- echo ran", prints=True)
    shell("lock run --once 2026-12-21 daily -- sh -c 'exit 7'")
    for _ in range(2):
        shell("lock run --once 2026-12-21 daily -- echo ran", prints=True)
    for period in ("hour", "day", "week", "month"):
        shell(f"lock run --once {period} each-{period} -- echo ran", prints=True)


def queues(shell: Shell) -> None:
    shell("queue set mail retry_delay=0 max_deliveries=5 --json")
    shell("queue set mail no_such_setting=1")
    for _ in range(2):
        shell("queue send mail hello --group g --once job --header trace=t --json")
    name = shell("queue receive mail").split()[0]
    shell("queue nack --reason busy $name", name=name)
    later = (datetime.now(UTC) + timedelta(hours=1)).isoformat(timespec="seconds")
    message_id = shell("queue send mail later --at $later", later=later)
    shell("queue cancel $id --json", id=message_id)
    shell("queue cancel $id", id=message_id)
    shell("queue send mornings hello --at 08:00", prints=True)
    shell("queue list --contains ai --sort ready --json")
    shell("queue receive mail --wait 10 --json")
    shell("queue delete mail --yes")
    shell("queue delete mail --force --yes", prints=True)


def schedules(shell: Shell) -> None:
    shell("queue schedule report reports 7 --cron '0 8 29 2 *' --zone Europe/Berlin --missed all --text --json")
    shell("queue schedule tick ticks 1 --every 3600 --priority 3 --ttl 60")
    shell("queue schedule wrong ticks 1")
    shell("queue schedules --prefix rep --limit 1 --json")
    shell("queue schedules --after report --json")
    shell("queue unschedule report --json")
    shell("queue unschedule report")
    shell("queue unschedule tick")


def moves(shell: Shell) -> None:
    shell("queue send old 1")
    move_id = shell("queue move old new --per-second 100", prints=True)
    shell("queue receive new --wait 30 --ack", prints=True)
    shell("queue moves old --json")
    shell("queue cancel-move $id", id=move_id)
    shell("queue move empty --json")
