"""Tests "Try it out" on `/docs` of a lock node, for the operations of all groups."""

import json

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: Calls each operation at the server that the document names. The bodies are invalid, so nothing changes. Reads only
#: the head of a response, because a watch never ends.
TRY_ALL = """async () => {
  const spec = await (await fetch("openapi.json")).json(), found = {};
  for (const [path, item] of Object.entries(spec.paths)) {
    for (const method of ["get", "post"].filter((each) => item[each]?.["x-group"])) {
      const server = new URL((item[method].servers ?? spec.servers)[0].url, location).href.replace(/\\/$/, "");
      const post = { method, body: '{"no such field": 1}', headers: { "Content-Type": "application/json" } };
      const response = await fetch(server + path, method === "post" ? post : {});
      await response.body.cancel();
      found[`${method} ${path}`] = response.status;
    }
  }
  return found;
}"""


def execute(page, path, body=None):
    """Tries an operation, and returns the locator of its result."""
    operation = page.locator(".opblock", has=page.locator(f'[data-path="{path}"]')).first
    # The click changes the URL's fragment. It loads no page, and Playwright's wait for that navigation can time out.
    operation.locator(".opblock-summary-control").click(no_wait_after=True)
    operation.get_by_role("button", name="Try it out").click()
    if body is not None:
        operation.get_by_role("textbox").last.fill(json.dumps(body))
    operation.get_by_role("button", name="Execute").click()
    return operation.locator(".live-responses-table")


@pytest.mark.nightly
def test_operations_of_other_groups_can_be_tried(page):
    page.goto("/docs")

    expect(execute(page, "/cache/get", {"key": "user:1"})).to_contain_text('"hit": true')
    expect(execute(page, "/queue/list")).to_contain_text('"queue": "jobs"')


@pytest.mark.nightly
@pytest.mark.parametrize("node", ["node1", "cache1"])
def test_example_of_an_operation_of_the_node_names_its_own_group(page, site, node):
    page.goto(f"http://127.0.0.1:{site.port(node)}/docs")

    expect(execute(page, "/admin/limits")).to_contain_text('"bytes_max"')


def test_every_path_of_the_document_reaches_its_operation(page):
    # The script only needs the origin of the node, and Swagger UI takes seconds to load.
    page.goto("/livez")

    statuses = page.evaluate(TRY_ALL)

    assert {"post /lock/acquire", "post /queue/push", "get /cache/watch"} < statuses.keys()
    assert {name: status for name, status in statuses.items() if status not in (200, 400)} == {}
