"""The PowerShell cmdlets that the docs use. Each takes its pipeline input and yields its output values."""

from collections.abc import Callable, Iterator
from typing import Any

from tests.powershell.errors import Failed, Unsupported, record_of
from tests.powershell.json import Members, from_json, to_json
from tests.powershell.web import Edition, Request, Response

#: Parameters that take no value.
SWITCHES = {"usebasicparsing", "compress"}


class Commands:
    """The cmdlets of one PowerShell edition. `ask` sends an HTTP request."""

    def __init__(self, edition: Edition, ask: Callable[[Request], Response]) -> None:
        self._edition = edition
        self._ask = ask
        self.by_name: dict[str, Callable[..., Iterator[Any]]] = {
            "invoke-restmethod": self._invoke_rest_method,
            "invoke-webrequest": self._invoke_web_request,
            "convertto-json": self._convert_to_json,
            "convertfrom-json": lambda given: iter([from_json(each) for each in given]),
        }

    def _invoke_rest_method(self, given: list[Any], *places: str, **names: Any) -> Iterator[Any]:
        text = self._answer(given, *places, **names).text
        yield from as_list(from_json(text) if text[:1] in ("{", "[") else text)

    def _invoke_web_request(self, given: list[Any], *places: str, **names: Any) -> Iterator[Any]:
        if self._edition.is_windows and "usebasicparsing" not in names:
            raise Unsupported("Without -UseBasicParsing, 5.1 may ask whether to run the scripts of the page.")
        response = self._answer(given, *places, **names)
        yield Members(StatusCode=response.status, Content=response.text)

    def _answer(
        self, given: list[Any], uri: str, *, method: str = "Get", body: str | None = None,
        contenttype: str | None = None, headers: Members | None = None, usebasicparsing: bool = False,
    ) -> Response:  # fmt: skip
        assert not given
        host, slash, target = uri.removeprefix("http://").partition("/")
        request = Request(method.upper(), host, slash + target, body, contenttype, headers or {})
        try:
            response = self._ask(request)
        except OSError as error:
            raise Failed(Members(Exception=Members(Message=str(error)))) from error
        if response.status >= 300:
            raise Failed(record_of(response, self._edition))
        return response

    def _convert_to_json(self, given: list[Any], **options: Any) -> Iterator[str]:
        yield to_json(one_or_all(given), self._edition, **options)


def as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def one_or_all(values: list[Any]) -> Any:
    """Returns the value that PowerShell assigns for this output: None, the only value, or the list."""
    return values[0] if len(values) == 1 else values or None
