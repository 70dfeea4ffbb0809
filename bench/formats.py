"""Formats measurements and Markdown tables."""

from collections.abc import Iterable, Sequence
from statistics import median


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(row)} |" for row in (head, *rows))
    return "\n".join([first, "|---" * len(head) + "|", *others])


def number(value: float, digits: int = 3) -> str:
    """Rounds to significant digits, and never uses an exponent. Further digits would be noise."""
    return f"{float(f'{value:.{digits}g}'):,f}".rstrip("0").rstrip(".")


def rate(per_second: float) -> str:
    return f"{number(per_second)}/s"


def with_range(values: Sequence[float], digits: int = 3) -> str:
    """Formats the median, followed by the lowest and the highest value if they differ. No values give a dash."""
    if not values:
        return "-"
    middle, low, high = (number(value, digits) for value in (median(values), min(values), max(values)))
    return middle if low == high else f"{middle} ({low}–{high})"


def spread(ratios: Sequence[float]) -> str:
    """Formats the median, the lowest and the highest ratio."""
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
