"""Lists the intentional differences from the last release. Keep the list short."""

_CAPTURES = "A function that changes a captured list runs uncached, because that list could hold another tenant."
_RETRIED = "A payload of another type is retried, because old consumers made dead letters of new kinds of jobs."

#: Maps a difference, or a prefix of it as the test prints it, to the reason why the change is acceptable.
CORRECTED: dict[str, str] = {
    "e756e411.api.copies: ": "A `ttl` no longer makes a value a copy, because cached pages evicted sessions.",
    "e756e411.api.inspection: GET /queue/peek queue msg_id: .answer.ok ": "A mistyped queue looked empty.",
    "e756e411.commands.periods_and_schedules: mufakat queue move empty ": "A move from a mistyped queue succeeded.",
    "e756e411.library.administration: Cache.cached: ": _CAPTURES,
    "e756e411.library.basics: DeadLetters.list": _RETRIED,
    "e756e411.library.basics: DeadLetters.redrive: ": _RETRIED,
    "e756e411.library.basics: a message whose body failed: ": _RETRIED,
    "e756e411.library.key_templates: the computed values: ": _CAPTURES,
    "e756e411.library.sync_basics: Cache.invalidate: ": _CAPTURES,
}
