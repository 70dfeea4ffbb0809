"""Planted bugs in schedules: a due time produces two messages or no message."""

from tests.simulation.planted import Bug

_GO_ON = "now_ms if schedule.settled_ms > now_ms + wrong_ms else schedule.settled_ms"

BUGS = (
    Bug(
        "schedule_begins_anew_with_its_leader",
        "services.queue.local.leader.schedules:fix_times",
        _GO_ON,
        "schedule.said.since_ms",
        group="queue",
        symptom="a new leader fires once more what was fired before",
    ),
    Bug(
        "restored_schedule_is_never_due",
        "services.queue.replicated.schedules.state:Schedules.restore",
        "self.put(Scheduled(Schedule(*said), *fields))",
        "self._by_name[said[0]] = Scheduled(Schedule(*said), *fields)",
        group="queue",
        symptom="a leader that has a schedule from a snapshot never fires it",
    ),
)
