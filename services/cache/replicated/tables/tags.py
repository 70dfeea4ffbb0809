"""Indexes cache *lines* (keys with their values) by tag, so that all lines with a tag can be invalidated at once.

The invalidations of a tag divide its lines into *generations*. Lines written since the last invalidation form the
*live* generation. An invalidation only marks that generation as *dead*, so it takes constant time. Later commands do
not see the lines of a dead generation. These lines are freed a few at a time (`pop_dead`).

A line's version is the log index of its last write. For example, if a tag was invalidated at the indexes 10 and 20,
a line with version 15 belongs to the generation that ended at 20.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from operator import attrgetter, contains

from msgspec import Struct

from mufakat_server.common.structures.large_dict import PART_MASK, TextDict

from ..line import Line
from .chunked_dict import KeySet, add_key, discard_key, pop_last_key
from .key_tags import KEY_TAG_PREFIX

TAGS_PER_LINE_MAX = 16


class Generation(Struct, eq=False):
    """The lines with one tag that were written between two invalidations of that tag."""

    #: The tag. To save memory, the lines of the generation share this string object.
    tag: str
    #: Log index of the invalidation that ended the generation, or 0 while it is live.
    index: int
    #: In order of their last write.
    keys: KeySet


class Tags:
    def __init__(self) -> None:
        #: Tag -> its live generation. Many tags have only one line; then the value is just that line's key.
        self.live: TextDict[Generation | str] = TextDict()
        self.live_count = 0
        #: False if no line has a key tag. It only saves work, so it is never reset and may differ between replicas.
        self.may_have_key_tags = False
        #: Dead generations that still have lines, by log index and tag, oldest first.
        self.to_sweep: OrderedDict[tuple[int, str], Generation] = OrderedDict()
        #: The same generations by tag, oldest first.
        self._dead_of: dict[str, list[Generation]] = {}

    def __len__(self) -> int:
        return self.live_count

    def add(self, index: int, key: str, tags: tuple[str, ...]) -> tuple[str, ...]:
        """Indexes a line written at log index `index`. Returns a tuple equal to `tags` that shares its string
        objects with other lines, to save memory. (`sys.intern` would keep all tags in one large table.)
        """
        others: dict[str, str] = {}
        for tag, part in zip(tags, self._parts_of(tags), strict=True):
            if tag in part:
                others[tag] = self._add_to(part, index, key, tag)
            else:
                part[tag] = key
                if KEY_TAG_PREFIX in tag:
                    self.may_have_key_tags = True
        self.live_count += len(tags) - len(others)
        return tuple([others.get(tag, tag) for tag in tags]) if others else tags

    def _parts_of(self, tags: tuple[str, ...]) -> Iterator[dict[str, Generation | str]]:
        """Returns, for each tag, the shard (small dict) of `live` that contains it. Uses `map` for speed, because
        applying one log entry may add and remove 32,000 tags."""
        return map(self.live.parts.__getitem__, map(PART_MASK.__and__, map(hash, tags)))

    def _add_to(self, part: dict[str, Generation | str], index: int, key: str, tag: str) -> str:
        """Adds a key to a tag that already has lines. Returns the shared string object of the tag."""
        found = part[tag]
        if isinstance(found, str):
            part[tag] = Generation(tag, 0, {found: None, key: None})
            return tag
        found.keys = add_key(found.keys, index, key)
        return found.tag

    def remove(self, line: Line) -> None:
        """Removes a line from the index, when the line is rewritten or removed for any reason."""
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
        """Removes the line from the live generation of a tag. Returns whether other lines remain."""
        if isinstance(found, str):
            return False
        discard_key(found.keys, line.version, line.key)
        return bool(found.keys)

    def _remove_from_dead(self, line: Line) -> tuple[str, ...]:
        """Removes the line from dead generations. Returns the tags for which the line is in the live generation."""
        tags = []
        for tag in line.tags:
            generation = self._dead_generation(tag, line.version)
            if generation is None:
                tags.append(tag)
                continue
            # `pop_dead` may have removed the key already.
            discard_key(generation.keys, line.version, line.key)
            if not generation.keys:
                self._forget(generation)
        return tuple(tags)

    def count_new(self, tags: tuple[str, ...]) -> int:
        """Returns how many of these distinct tags have no live line."""
        return len(tags) - sum(map(contains, self._parts_of(tags), tags, strict=False))

    def keys_of(self, tag: str) -> KeySet:
        found = self.live.get(tag)
        if found is None:
            return {}
        return {found: None} if isinstance(found, str) else found.keys

    def is_dead(self, line: Line) -> bool:
        """Returns whether one of the line's tags was invalidated after the line was written."""
        dead = self._dead_of
        return bool(dead) and any(dead[tag][-1].index > line.version for tag in dead.keys() & line.tags)

    def invalidate(self, tag: str, index: int) -> None:
        """Marks the live generation of `tag` as dead."""
        found = self.live.get(tag)
        if found is None:
            return
        del self.live[tag]
        self.live_count -= 1
        self._add_dead(Generation(tag, index, {found: None} if isinstance(found, str) else found.keys))

    def pop_dead(self) -> str | None:
        """Returns the key of the next dead line to free, or None. The caller must then call `remove` for the line."""
        if not self.to_sweep:
            return None
        # Take the oldest generation, but its newest key. After many deletions, finding a dict's first key is slow.
        return pop_last_key(next(iter(self.to_sweep.values())).keys)

    # Snapshots

    def dead(self) -> list[tuple[str, int]]:
        return [(generation.tag, generation.index) for generation in self.to_sweep.values()]

    def restore(self, dead: Iterable[tuple[str, int]], lines: Iterable[Line]) -> None:
        """Rebuilds an empty index. `lines` are the lines with tags, in write order."""
        for tag, index in dead:
            self._add_dead(Generation(tag, index, {}))
        for line in lines:
            live = []
            for tag in line.tags:
                generation = self._dead_generation(tag, line.version)
                if generation is None:
                    live.append(tag)
                else:
                    generation.keys = add_key(generation.keys, line.version, line.key)
            self.add(line.version, line.key, tuple(live))

    def _add_dead(self, generation: Generation) -> None:
        self.to_sweep[generation.index, generation.tag] = generation
        self._dead_of.setdefault(generation.tag, []).append(generation)

    def _dead_generation(self, tag: str, version: int) -> Generation | None:
        """Returns the dead generation of `tag` for a line with this version, or None if its generation is live."""
        generations = self._dead_of.get(tag)
        if generations and generations[-1].index > version:
            return generations[bisect_right(generations, version, key=attrgetter("index"))]
        return None

    def _forget(self, generation: Generation) -> None:
        del self.to_sweep[generation.index, generation.tag]
        others = self._dead_of[generation.tag]
        others.remove(generation)
        if not others:
            del self._dead_of[generation.tag]
