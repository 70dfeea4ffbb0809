"""Tags: which lines carry one, and which of them an invalidation has made worthless.

The rule of this file: an invalidation costs the same however many lines carry the tag. It turns the tag's present
*generation* into a dead one, at one place of the log, and from there on no line of it is shown to anybody; their
room is taken back in bounded steps (`pop_dead`). A line belongs, for each of its tags, to the first generation that
died after the line was written, or to the live one. Generations hold keys in the order of their writes.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from operator import attrgetter

from msgspec import Struct

from mufakat_server.common.large_dict import PART_MASK, TextDict
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.long_order import Texts, add_text, discard_text, pop_last_text

#: Tags of one line.
TAGS_PER_LINE_MAX = 16


class Generation(Struct, eq=False):
    """The lines that carry one tag and were written between two invalidations of it."""

    #: The very text that these lines refer to, but for the first one.
    tag: str
    #: Log index of the invalidation that ended it; 0 while it lives.
    index: int
    #: In order of their last writes.
    keys: Texts


class Tags:
    """All tags of one store."""

    def __init__(self) -> None:
        #: By tag, the lines that carry it and are worth something. Of a single one the key: many tags have no more.
        self.live: TextDict[Generation | str] = TextDict()
        #: How many tags these are.
        self.live_count = 0
        #: Dead generations that still have lines, by index, oldest first.
        self.to_sweep: OrderedDict[int, Generation] = OrderedDict()
        #: The same by tag, oldest first.
        self._dead_of: dict[str, list[Generation]] = {}

    def __len__(self) -> int:
        """Tags that some living line carries."""
        return self.live_count

    def add(self, index: int, key: str, tags: tuple[str, ...]) -> tuple[str, ...]:
        """The entry at `index` writes a line with these tags. Returns them as the texts that other lines refer to, if
        there are any: `sys.intern` would keep all in one table."""
        others: dict[str, str] = {}
        for tag, part in zip(tags, self._parts_of(tags), strict=True):
            if tag in part:
                others[tag] = self._add_to(part, index, key, tag)
            else:
                part[tag] = key
        self.live_count += len(tags) - len(others)
        return tuple([others.get(tag, tag) for tag in tags]) if others else tags

    def _parts_of(self, tags: tuple[str, ...]) -> Iterator[dict[str, Generation | str]]:
        """The part of `live` for each tag. One entry may change 32,000 tags, so no Python code runs for each."""
        return map(self.live.parts.__getitem__, map(PART_MASK.__and__, map(hash, tags)))

    def _add_to(self, part: dict[str, Generation | str], index: int, key: str, tag: str) -> str:
        """Add a line to others of its tag. Returns the text that they refer to."""
        found = part[tag]
        if isinstance(found, str):
            part[tag] = Generation(tag, 0, {found: None, key: None})
            return tag
        found.keys = add_text(found.keys, index, key)
        return found.tag

    def remove(self, line: Line) -> None:
        """The line is rewritten or goes, whatever the cause."""
        tags, key = line.tags, line.key
        if self._dead_of and not self._dead_of.keys().isdisjoint(tags):
            tags = self._remove_from_dead(line)
        left = 0
        for tag, part in zip(tags, self._parts_of(tags), strict=True):
            if part[tag] is key or not self._has_others(part[tag], line):
                del part[tag]
            else:
                left += 1
        self.live_count += left - len(tags)

    def _has_others(self, found: Generation | str, line: Line) -> bool:
        """Remove the line from those of a tag. Returns whether there are others."""
        if isinstance(found, str):
            return False
        discard_text(found.keys, line.version, line.key)
        return bool(found.keys)

    def _remove_from_dead(self, line: Line) -> tuple[str, ...]:
        """Remove the line from dead generations. Returns its other tags."""
        tags = []
        for tag in line.tags:
            generation = self._dead_generation(tag, line.version)
            if generation is None:
                tags.append(tag)
                continue
            # `pop_dead` may have just returned it.
            discard_text(generation.keys, line.version, line.key)
            if not generation.keys:
                self._forget(generation)
        return tuple(tags)

    def keys_of(self, tag: str) -> Texts:
        """The keys of the lines that carry the tag and are worth something."""
        found = self.live.get(tag)
        if found is None:
            return {}
        return {found: None} if isinstance(found, str) else found.keys

    def is_dead(self, line: Line) -> bool:
        """Whether a tag of the line was invalidated after it was written."""
        dead = self._dead_of
        return bool(dead) and any(dead[tag][-1].index > line.version for tag in dead.keys() & line.tags)

    def invalidate(self, tag: str, index: int) -> None:
        """Every line that carries the tag is dead."""
        found = self.live.get(tag)
        if found is None:
            return
        del self.live[tag]
        self.live_count -= 1
        self._bury(Generation(tag, index, {found: None} if isinstance(found, str) else found.keys))

    def pop_dead(self) -> str | None:
        """Key of a dead line whose room is to be taken back next, which the caller then does (`remove`); None where
        there is none."""
        if not self.to_sweep:
            return None
        # The newest of the oldest: taking from the other end walks over all that was taken before.
        return pop_last_text(next(iter(self.to_sweep.values())).keys)

    # Snapshots

    def dead(self) -> list[tuple[str, int]]:
        """`(tag, index)` of every dead generation, oldest first."""
        return [(generation.tag, generation.index) for generation in self.to_sweep.values()]

    def restore(self, dead: Iterable[tuple[str, int]], lines: Iterable[Line]) -> None:
        """Fill empty tables; `lines` are those with tags, in the order of their writes."""
        for tag, index in dead:
            self._bury(Generation(tag, index, {}))
        for line in lines:
            live = []
            for tag in line.tags:
                generation = self._dead_generation(tag, line.version)
                if generation is None:
                    live.append(tag)
                else:
                    generation.keys = add_text(generation.keys, line.version, line.key)
            self.add(line.version, line.key, tuple(live))

    def _bury(self, generation: Generation) -> None:
        self.to_sweep[generation.index] = generation
        self._dead_of.setdefault(generation.tag, []).append(generation)

    def _dead_generation(self, tag: str, version: int) -> Generation | None:
        """The generation of a line of that version; None if it is worth something."""
        generations = self._dead_of.get(tag)
        if generations and generations[-1].index > version:
            return generations[bisect_right(generations, version, key=attrgetter("index"))]
        return None

    def _forget(self, generation: Generation) -> None:
        del self.to_sweep[generation.index]
        others = self._dead_of[generation.tag]
        others.remove(generation)
        if not others:
            del self._dead_of[generation.tag]
