"""Reports the CPU time that the hypervisor took from this virtual machine during a measurement."""

from pathlib import Path

_STAT = Path("/proc/stat")
_STEAL_FIELD = 7


class StolenTime:
    """Measures the fraction of CPU time that was stolen since this object was created ("steal" in proc(5))."""

    def __init__(self) -> None:
        self._began = _ticks()

    def sentence(self) -> str:
        """Returns a closing line for a report, or an empty string if the system does not report steal time."""
        if not self._began:
            return ""
        spent = [now - before for now, before in zip(_ticks(), self._began, strict=True)]
        share = spent[_STEAL_FIELD] / max(1, sum(spent))
        return f"CPU steal time was {share:.0%}; if this is high, measure again"


def _ticks() -> list[int]:
    """Returns the ticks of all CPUs (user, nice, system, idle, iowait, irq, softirq, steal), or [] outside Linux."""
    if not _STAT.exists():
        return []
    return [int(field) for field in _STAT.read_text().split("\n", 1)[0].split()[1 : _STEAL_FIELD + 2]]
