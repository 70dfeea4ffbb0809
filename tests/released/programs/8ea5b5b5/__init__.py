"""Programs written against 0.2.0. They use the features that this release added."""

#: The programs that need a real cluster share one cluster and run in this order.
PROGRAMS = ("services", "nodes", "library", "plain", "redis_protocol", "settings", "commands", "operator")

_OWN = "The library calls it itself."
_TUPLE = "Every tuple has it."
#: New names that no program can use, with the reason. For earlier releases, see `corrected.UNUSED`.
UNUSED = {
    **{
        f"{request} answers check.lost.": "It needs damaged payloads on all nodes."
        for request in ("GET /admin/payload_check", "POST /admin/check_payloads")
    },
    **{
        f"{request} answers expired": "It depends on which of two waiting readers gets the next lease."
        for request in ("POST /cache/get", "GET /cache/read")
    },
    "GET /log answers overwritten.": "It needs a deposed leader: tests/cluster/test_log_view.py.",
    "POST /admin/restore": "Only `mufakat restore` sends these requests, and `settings` runs it.",
    **{f"mufakat.Client.{name}": _OWN for name in ("new_calls", "wait_requests")},
    **{f"mufakat.Message.{name}": _OWN for name in ("end_through", "fail", "renew_through")},
    **{f"mufakat.{name}": _TUPLE for name in ("Versioned.count", "Versioned.index")},
    **{f"mufakat.sync.{name}": _TUPLE for name in ("Versioned.count", "Versioned.index")},
}
