"""The protocol that SDKs speak since 2023: AWS JSON 1.0, with the operation in the header `X-Amz-Target`."""

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.json import encode
from mufakat_server.common.web import decode_body
from mufakat_server.services.sqs.errors import SqsError, misread
from mufakat_server.services.sqs.shapes import AnyShape, Shape

#: The operation's name follows it.
TARGET = "AmazonSQS."


class JsonRequest:
    """A request with this `X-Amz-Target` and this body."""

    content_type = "application/x-amz-json-1.0"

    def __init__(self, target: str, body: bytes) -> None:
        self.operation = target.removeprefix(TARGET)
        self._body = body

    def read(self, kind: type[AnyShape]) -> AnyShape:
        """What is asked. Members that `kind` does not have are left out, as newer SDKs may send more.

        Raises:
            SqsError: it says what is wrong where.
        """
        try:
            return decode_body(self._body or b"{}", kind)
        except ApiError as error:
            raise misread(error.__cause__, error.detail) from error

    def answer(self, result: Shape | None, request_id: str) -> bytes:
        """The body of an answer. (The request's id is in a header.)"""
        return b"{}" if result is None else encode(result)

    @staticmethod
    def refuse(error: SqsError, request_id: str) -> bytes:
        """The body of a refusal."""
        return encode({"__type": f"com.amazonaws.sqs#{error.json_code}", "message": error.message})
