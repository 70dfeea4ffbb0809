"""Tests that a message with a date in the past is sent immediately, with a warning."""

from datetime import UTC, datetime

from click.testing import CliRunner

from mufakat_cli.commands import DATA

PAST = datetime(2020, 12, 24, 8, tzinfo=UTC)
WARNING = "The date 2020-12-24T08:00:00+00:00 is in the past, so the message is not delayed."


async def test_the_library_logs_the_warning(mk, key, caplog):
    queue = mk.queue(key)

    await queue.send(1, at=PAST)
    await queue.send_many([2, 3], at=PAST)

    logged = [each.getMessage() for each in caplog.records if each.name == "mufakat"]
    assert logged == [f"queue {key!r}: {WARNING}"] * 2
    assert (await queue.stats())["ready"] == 3


async def test_an_ack_logs_the_warning_for_its_follow_up_messages(mk, key, caplog):
    queue = mk.queue(key)
    await queue.send(1)
    message = await queue.take()

    assert await message.ack(then=[queue.draft(2, at=PAST)])

    assert WARNING in caplog.text


def test_the_command_prints_the_warning_on_stderr(node, key):
    arguments = ["queue", "send", key, "a", "--at", PAST.isoformat()]

    result = CliRunner(env={"MUFAKAT_NODES": node}).invoke(DATA, arguments)

    assert (result.exit_code, result.stderr) == (0, f"Warning: {WARNING}\n")
    assert result.stdout.strip().isdigit()
