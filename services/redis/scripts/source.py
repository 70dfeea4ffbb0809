"""Reads from the source of a Lua script how fast it can build long strings.

`limits.lua` interrupts a script more often if it has long literals or joins many strings in one instruction. Job
queues send scripts with long comments and hundreds of `..`. With a cruder bound, they would run at half their speed.
"""

import re

#: Names up to this length are not measured. A name is a string too, for example as the key of a table.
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
    """Returns two upper bounds for a script that compiles: the length of its longest literal, and the number of
    strings that it joins in one instruction (0 if it joins none)."""
    longest, joins, joins_max = SHORT_BYTES_MAX, 0, 0
    # Lua compiles `a .. (b .. c)` to one instruction, so an expression in brackets continues the count around it.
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
