"""Scans the source of a Lua script to estimate how quickly the script can build long strings.

Long strings make instructions slow, so `limits.lua` checks the time limit more often for such a script. The estimate
must be tight: job queue libraries send scripts with long comments and hundreds of `..` operators, and a crude
estimate would halve their speed.
"""

import re

#: Identifiers of at least this length count as string literals, because Lua uses them as strings, e.g. as table keys.
SHORT_BYTES_MAX = 32

_TOKEN = re.compile(
    rb"""(?P<comment>--\[(?P<outer>=*)\[.*?(?:\](?P=outer)\]|\Z)|--[^\r\n]*)
    |(?P<literal>\[(?P<level>=*)\[.*?(?:\](?P=level)\]|\Z)|"(?:\\.|[^"\\])*+"?|'(?:\\.|[^'\\])*+'?|\b\w{%d,})
    |(?P<join>\.\.)|(?P<open>[(\[{])|(?P<close>[)\]}])
    |(?P<separator>[,;=]|\b(?:and|or|then|do|end|local|return|if|else|elseif|while|until|for|repeat)\b)"""
    % SHORT_BYTES_MAX,
    re.DOTALL | re.VERBOSE,
)


def bounds_of(text: bytes) -> tuple[int, int]:
    """Returns upper bounds for `(length of the longest literal, most strings concatenated in one instruction)`.
    The second is 0 if the script concatenates nothing. The script must be valid Lua."""
    longest, joins, joins_max = SHORT_BYTES_MAX, 0, 0
    # `joins` counts the `..` in the current expression, and `around` saves that count at each open bracket. Counting
    # continues inside a bracket, because Lua compiles `a .. (b .. c)` to one instruction.
    around = [0]
    for token in _TOKEN.finditer(text):
        kind = token.lastgroup
        if kind == "literal":
            longest = max(longest, token.end() - token.start())
        elif kind == "join":
            joins += 1
            joins_max = max(joins_max, joins)
        elif kind == "open":
            around.append(joins)
        elif kind == "close" and len(around) > 1:
            joins = around.pop()
        elif kind == "separator":
            joins = around[-1]
    return longest, joins_max and joins_max + 1
