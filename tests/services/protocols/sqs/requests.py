"""Builds requests and parses responses with botocore, without a connection."""

from typing import Any

from botocore.awsrequest import AWSRequest, prepare_request_dict
from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from botocore.session import get_session

MODEL = get_session().get_service_model("sqs")
ADDRESS = "http://127.0.0.1:8100"


def serialized(operation: str, address: str = ADDRESS, **members: Any) -> AWSRequest:
    """Returns the request that botocore would send for the operation."""
    model = MODEL.operation_model(operation)
    made = create_serializer("json").serialize_to_request(members, model)
    prepare_request_dict(made, address, {})
    return AWSRequest(method=made["method"], url=made["url"], data=made["body"], headers=made["headers"])


def parsed(operation: str, body: bytes, status: int = 200, headers: dict[str, str] | None = None) -> dict[str, Any]:
    """Returns a response as botocore parses it."""
    answer = {"status_code": status, "headers": headers or {}, "body": body}
    return create_parser("json").parse(answer, MODEL.operation_model(operation).output_shape)
