"""Tests that durations and times mean what they say."""

import random
import re

import pytest

pytestmark = [pytest.mark.cluster, pytest.mark.long]

UNIT_SECONDS = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86_400}
FORMAT = """async ([name, values]) => {
    const formats = await import("./web/page/shared/format.js");
    return values.map((value) => formats[name](value));
}"""


def test_duration_is_rounded_to_a_unit_that_hides_almost_nothing(page):
    known = {119: "1 min 59 s", 119.6: "2 min", 3599.7: "1 h", 71 * 3600: "2 d 23 h", 48 * 3600 - 1: "2 d"}
    generator = random.Random(1)
    generated = [10 ** generator.uniform(2, 9) for _ in range(2000)]
    page.goto("/")

    assert list(known.values()) == page.evaluate(FORMAT, ["duration", list(known)])
    for seconds, text in zip(generated, page.evaluate(FORMAT, ["duration", generated]), strict=True):
        parts = re.findall(r"(\d+) (\w+)", text.replace(",", ""))
        assert sum(int(number) * UNIT_SECONDS[unit] for number, unit in parts) == pytest.approx(seconds, rel=0.011)


def test_times_name_their_zone(browser, site):
    with browser.new_context(timezone_id="America/St_Johns") as context:
        page = context.new_page()
        page.goto(f"http://127.0.0.1:{site.port('node1')}/")

        assert page.evaluate(FORMAT, ["dateAndTime", [0]]) == ["1969-12-31 20:30 UTC-03:30"]
        assert page.evaluate(FORMAT, ["zonedTime", ["2026-12-28T08:00:00+01:00", "2026-12-28T08:00:30.5+00:00"]]) == [
            "2026-12-28 08:00 UTC+01:00",
            "2026-12-28 08:00:30 UTC",
        ]
        assert re.search("Times of day are in UTC-0[23]:30", page.get_by_role("contentinfo").inner_text())
