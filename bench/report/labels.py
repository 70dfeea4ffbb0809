"""Labels and number formats of the report."""

from bench.systems import LOCK_ACQUIRE, LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, QUEUE_PUT, READ, WRITE

#: Short labels for charts.
SHORT = {
    LOCK_CYCLE: "locks",
    LOCK_ACQUIRE: "locks, kept",
    WRITE: "writes",
    READ: "reads",
    QUEUE_CYCLE: "messages",
    QUEUE_PUT: "sends",
    QUEUE_BATCH: "batches",
}
LONG = {
    LOCK_CYCLE: "a lock taken and given back",
    LOCK_ACQUIRE: "a lock taken",
    WRITE: "a value written",
    READ: "a value read",
    QUEUE_CYCLE: "a message put in, taken out and acknowledged",
    QUEUE_PUT: "a message put in",
    QUEUE_BATCH: "100 messages put in at once",
}


def rate(per_second: float) -> str:
    """Formats a rate with three significant digits. Further digits would be noise."""
    return f"{float(f'{per_second:.3g}'):,.0f}"


def milliseconds(seconds: float) -> str:
    value = seconds * 1000
    return f"{value:.2f}" if value < 1 else f"{value:.1f}" if value < 100 else f"{value:,.0f}"


def joined(names: list[str]) -> str:
    """Joins names as `a, b and c`."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]])) if names else ""
