"""Lists the intentional differences from the last release. Keep the list short."""

#: Maps a difference, or a prefix of it as the test prints it, to the reason why the change is acceptable.
CORRECTED: dict[str, str] = {
    "e756e411.api.copies: ": "A `ttl` no longer makes a value a copy, because cached pages evicted sessions.",
    "e756e411.api.inspection: GET /queue/peek queue msg_id: .answer.ok ": "A mistyped queue looked empty.",
    "e756e411.commands.periods_and_schedules: mufakat queue move empty ": "A move from a mistyped queue succeeded.",
}
