"""The AWS JSON 1.0 protocol, which SDKs have used since 2023.

The header `X-Amz-Target` names the operation, for example `AmazonSQS.SendMessage`.
"""

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.json import encode
from mufakat_server.common.net.json_bodies import decode_body

from .errors import SqsError, from_decode_error
from .shapes import Shape

#: Prefix of the operation name in `X-Amz-Target`.
TARGET = "AmazonSQS."
#: Maximum number of JSON strings in a request, because decoding many small values would block the node. The largest
#: valid request has about 1,000 strings.
STRINGS_MAX = 5_000


class JsonRequest:
    content_type = "application/x-amz-json-1.0"

    def __init__(self, target: str, body: bytes) -> None:
        self.operation = target.removeprefix(TARGET)
        self._body = body

    def read[AnyShape: Shape](self, kind: type[AnyShape]) -> AnyShape:
        """Decodes the body or raises `SqsError`. Ignores unknown members, which newer SDKs may send."""
        # Estimate the number of strings cheaply, by counting the quotes that do not follow a backslash. A string has
        # two of them, or only one if its text ends in a backslash. So up to twice `STRINGS_MAX` strings can pass.
        if self._body.count(b'"') - self._body.count(b'\\"') > 2 * STRINGS_MAX:
            message = f"The request has more than {STRINGS_MAX} names and values; send less at a time."
            raise SqsError("InvalidParameterValue", message)
        try:
            return decode_body(self._body or b"{}", kind)
        except ApiError as error:
            raise from_decode_error(error.__cause__, error.detail) from error

    def answer(self, result: Shape | None, request_id: str) -> bytes:
        return b"{}" if result is None else encode(result)

    @staticmethod
    def refuse(error: SqsError, request_id: str) -> bytes:
        return encode({"__type": f"com.amazonaws.sqs#{error.json_code}", "message": error.message})
