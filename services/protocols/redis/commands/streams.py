"""Implements the Redis commands that add, remove and read the entries of a stream."""

from dataclasses import dataclass
from typing import Any

from mufakat_server.services.cache.replicated.layouts import id_text

from ..datatypes.containers import accept
from ..datatypes.streams import ID_MAX, PART_MAX, State, Stream, id_of, interval_of
from ..resp.errors import syntax_error, wrong_arguments
from ..resp.numbers import check_option_count, integer, options
from ..resp.replies import NO_ARRAY, OK, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import paced
from ..table import Arguments, data

#: As in Redis, trimming with `~` removes a multiple of `TRIM_STEP` entries, by default at most `TRIMMED_MAX`.
TRIM_STEP, TRIMMED_MAX = 100, 10_000


@dataclass(slots=True)
class _Options:
    """The options of `XADD` and `XTRIM`."""

    #: How to trim: `MAXLEN`, `MINID`, or empty for no trimming. `threshold` is the length or the id.
    strategy: bytes = b""
    threshold: int = 0
    is_approximate: bool = False
    limit: int | None = None
    creates: bool = True
    #: The position of the first argument after the options.
    end: int = 2


def _options(arguments: Arguments, is_add: bool) -> _Options:
    given = _Options()
    while given.end < len(arguments):
        check_option_count(given.end)
        word, following = arguments[given.end].upper(), arguments[given.end + 1 : given.end + 3]
        if word in (b"MAXLEN", b"MINID") and following:
            if given.strategy:
                raise RedisError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
            has_sign = len(following) == 2 and following[0] in (b"~", b"=")
            given.strategy, given.is_approximate = word, has_sign and following[0] == b"~"
            given.threshold = (integer if word == b"MAXLEN" else id_of)(following[has_sign])
            if given.threshold < 0:
                raise RedisError("ERR The MAXLEN argument must be >= 0.")
            given.end += 2 + has_sign
        elif word == b"LIMIT" and following:
            given.limit = integer(following[0])
            if given.limit < 0:
                raise RedisError("ERR The LIMIT argument must be >= 0.")
            given.end += 2
        elif word == b"NOMKSTREAM" and is_add:
            given.creates = False
            given.end += 1
        elif is_add:
            _requested_id(arguments[given.end])
            break
        else:
            raise syntax_error()
    if given.limit and not given.strategy:
        raise RedisError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
    if not is_add and not given.strategy:
        raise RedisError("ERR syntax error, XTRIM must be called with a trimming strategy")
    if given.limit is not None and not given.is_approximate:
        raise RedisError("ERR syntax error, LIMIT cannot be used without the special ~ option")
    return given


def _trim(stream: Stream, given: _Options) -> int:
    if given.strategy == b"MAXLEN":
        # The stream has fewer entries than elements, so this often shows without a search that nothing is removed.
        spared = TRIM_STEP if given.is_approximate and given.threshold else 0
        if stream.count <= given.threshold + spared:
            return 0
    start, stop = stream.positions()
    length = stop - start
    count = length - given.threshold if given.strategy == b"MAXLEN" else stream.positions(given.threshold)[0] - start
    if given.is_approximate:
        count = min(count, TRIMMED_MAX if given.limit is None else given.limit or count)
        count -= 0 if count == length else count % TRIM_STEP
    stream.cut(start, start + max(0, count))
    return max(0, count)


def _requested_id(word: bytes) -> int | None:
    """Parses the id argument of `XADD`. Returns None for `*`, and treats `123-*` as `123-0`."""
    return None if word == b"*" else id_of(word[:-1] + b"0" if word.endswith(b"-*") else word)


@data("xadd", -5, writes=True)
def xadd(staged: StagedChanges, arguments: Arguments) -> Any:
    given = _options(arguments, is_add=True)
    fields = arguments[given.end + 1 :]
    if not fields or len(fields) % 2:
        raise wrong_arguments(b"xadd")
    number, has_sequence = _requested_id(arguments[given.end]), not arguments[given.end].endswith(b"*")
    if has_sequence and not number:
        raise RedisError("ERR The ID specified in XADD must be greater than 0-0")
    stream = Stream(staged, arguments[1])
    if not stream.count and not given.creates:
        return None
    state = stream.state
    if state.last_id == ID_MAX:
        raise RedisError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if number is None:
        number = max(staged.wall_ms << 64, state.last_id + 1)
    elif not has_sequence and number <= state.last_id < number + PART_MAX:
        number = state.last_id + 1
    if number <= state.last_id:
        raise RedisError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    # An entry is stored as one element. It may be as large as a hash field with its value.
    if (size := accept(staged, fields, per_element=2)) > 2 * staged.limits.element_bytes:
        what = f"the entry has {size} bytes, which is more than twice the limit of a value"
        raise RedisError(f"ERR {staged.limits.exceeded('value_bytes', what)}")
    stream.save(State(number, state.deleted_id, state.added + 1), fields)
    if given.strategy:
        _trim(stream, given)
    return id_text(number)


@data("xtrim", -4, writes=True)
def xtrim(staged: StagedChanges, arguments: Arguments) -> Any:
    given = _options(arguments, is_add=False)
    return _trim(Stream(staged, arguments[1]), given)


@data("xdel", -3, writes=True)
def xdel(staged: StagedChanges, arguments: Arguments) -> Any:
    stream = Stream(staged, arguments[1])
    staged.spend_elements(len(arguments) - 2)
    removed, highest = stream.remove([*map(id_of, paced(staged, arguments[2:]))]) if stream.count else (0, 0)
    if removed:
        state = stream.state
        stream.save(state._replace(deleted_id=max(state.deleted_id, highest)))
    return removed


@data("xlen", 2)
def xlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return Stream(staged, arguments[1]).length


@data("xrange", -4)
@data("xrevrange", -4)
def xrange(staged: StagedChanges, arguments: Arguments) -> Any:
    step = 1 if arguments[0].upper() == b"XRANGE" else -1
    first, last = interval_of(*arguments[2:4][::step])
    given = options(arguments[4:], valued="COUNT")
    count = integer(given["COUNT"]) if given else ID_MAX
    stream = Stream(staged, arguments[1])
    if count <= 0 and stream.count:
        return NO_ARRAY
    start, stop = stream.positions(first, last)
    start, stop = (start, min(stop, start + count)) if step == 1 else (max(start, stop - count), stop)
    return [*stream.entries(start, stop).values()][::step]


@data("xsetid", -3, writes=True)
def xsetid(staged: StagedChanges, arguments: Arguments) -> Any:
    last_id, given = id_of(arguments[2]), options(arguments[3:], valued="ENTRIESADDED MAXDELETEDID")
    added = integer(given["ENTRIESADDED"]) if "ENTRIESADDED" in given else None
    if added is not None and added < 0:
        raise RedisError("ERR entries_added must be positive")
    deleted_id = id_of(given.get("MAXDELETEDID", b"0"))
    if last_id < deleted_id:
        raise RedisError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
    stream = Stream(staged, arguments[1])
    if not stream.count:
        raise RedisError("ERR no such key")
    state = stream.state
    if last_id < state.deleted_id:
        raise RedisError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    start, stop = stream.positions(last_id + 1)
    if start < stop:
        raise RedisError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < stream.length:
        raise RedisError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    stream.save(State(last_id, deleted_id or state.deleted_id, state.added if added is None else added))
    return OK
