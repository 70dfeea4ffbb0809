"""Tests that the charts make measurements visible."""

import json

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SLOW_MS = 250.0
#: JavaScript that counts the pixels of a chart that have the colour of its last series.
COLOURED = """canvas => {
    const legend = canvas.closest(".chart").querySelector(".u-series:last-child .u-marker");
    const colour = getComputedStyle(legend).borderTopColor.match(/[0-9]+/g).map(Number);
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    let count = 0;
    for (let at = 0; at < data.length; at += 4) count += colour.every((part, index) => data[at + index] === part);
    return count;
}"""


def with_one_slow_change(text: str) -> str:
    """Rewrites a node's response so that the write latency series has one slow sample and no other samples."""
    answers = json.loads(text)
    for _, _, body in answers:
        for name, values in body.get("columns", {}).items():
            if name.endswith("write_p99_ms"):
                values[:] = [None] * 10 + [SLOW_MS] + [None] * 10
    return json.dumps(answers)


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1280, 390])
def test_single_slow_write_is_visible_in_the_chart(page, width, scheme):
    """The sample stretches the axis, so users will look for it."""

    def connect(socket):
        server = socket.connect_to_server()
        server.on_message(lambda text: socket.send(with_one_slow_change(text)))

    page.route_web_socket("**/stream*", connect)
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    page.goto("/#/charts")
    chart = page.get_by_role("figure").filter(has_text="A change takes").first
    expect(chart.locator(".u-series")).to_have_count(4)

    page.wait_for_function(f"canvas => ({COLOURED})(canvas) >= 12", arg=chart.locator("canvas").element_handle())
