"""Collects measured figures with their targets."""

from collections.abc import Sequence

from bench.formats import number, table

_MISSED = "MISSED"


def say(text: str) -> None:
    print(text, flush=True)


def listed(values: Sequence[float], unit: str) -> str:
    return f"{' / '.join(map(number, values))} {unit}".strip()


class Figures:
    """The table of one part. Each row is also printed when it is added."""

    def __init__(self) -> None:
        self.rows: list[tuple[str, str, str, str]] = []

    @property
    def is_any_missed(self) -> bool:
        return any(row[-1] == _MISSED for row in self.rows)

    def note(self, what: str, measured: str) -> None:
        """Adds a figure that has no target."""
        self._add(what, measured, "", "")

    def check(self, what: str, measured: str, wanted: str, *, is_reached: bool) -> None:
        self._add(what, measured, wanted, "reached" if is_reached else _MISSED)

    def at_most(self, what: str, values: Sequence[float], wanted: float, unit: str = "") -> None:
        self.check(what, listed(values, unit), f"at most {listed([wanted], unit)}", is_reached=max(values) <= wanted)

    def table(self) -> str:
        return table(("figure", "measured", "wanted", "result"), self.rows)

    def _add(self, what: str, measured: str, wanted: str, result: str) -> None:
        self.rows.append((what, measured, wanted, result))
        say(f"  {what}: {measured}")
