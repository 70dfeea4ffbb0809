"""Checks the SQS request, response and error types against the published service model."""

from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

import msgspec
import pytest

from mufakat_server.services.protocols.sqs import shapes
from mufakat_server.services.protocols.sqs.errors import ERRORS, SqsError
from mufakat_server.services.protocols.sqs.permissions import ACTIONS
from mufakat_server.services.protocols.sqs.table import OPERATIONS
from tests.services.protocols.sqs.requests import MODEL

SCALARS = {"string": str, "blob": bytes, "boolean": bool, "integer": shapes.Integer, "long": shapes.Long}


def bare(kind: Any) -> Any:
    """Returns a field's type without `None` and without the annotations for the query protocol."""
    if get_origin(kind) in (Union, UnionType):
        (kind,) = (each for each in get_args(kind) if each is not type(None))
    return get_args(kind)[0] if get_origin(kind) is Annotated and get_args(kind)[0] is not int else kind


def of_model(shape: Any) -> Any:
    """Converts a shape of the service model to a comparable description."""
    if shape.type_name == "structure":
        return {name: (name in shape.required_members, of_model(each)) for name, each in shape.members.items()}
    if shape.type_name == "list":
        return [of_model(shape.member)]
    if shape.type_name == "map":
        return {"*": of_model(shape.value)}
    return SCALARS[shape.type_name]


def of_ours(kind: Any) -> Any:
    """Converts one of our types to the same kind of description as `of_model`."""
    kind = bare(kind)
    if get_origin(kind) is list:
        return [of_ours(get_args(kind)[0])]
    if get_origin(kind) is dict:
        return {"*": of_ours(get_args(kind)[1])}
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        types = get_type_hints(kind, include_extras=True)
        fields = msgspec.structs.fields(kind)
        return {each.encode_name: (each.required, of_ours(types[each.name])) for each in fields}
    return kind


@pytest.mark.parametrize("name", MODEL.operation_names)
def test_input_and_output_of_each_operation_match_the_model(name):
    """Compares member names, types and required members."""
    operation = MODEL.operation_model(name)

    assert of_ours(getattr(shapes, name)) == of_model(operation.input_shape)
    if operation.output_shape is None:
        assert not hasattr(shapes, f"{name}Result")
    else:
        assert of_ours(getattr(shapes, f"{name}Result")) == of_model(operation.output_shape)


def test_struct_names_match_the_model():
    ours = {name for name, kind in vars(shapes).items() if isinstance(kind, type) and issubclass(kind, shapes.Shape)}
    operations = {*MODEL.operation_names, *(f"{name}Result" for name in MODEL.operation_names)}

    assert ours - operations - set(MODEL.shape_names) == {"Shape", "MessageToSend"}


def test_all_operations_and_errors_of_the_model_are_implemented():
    assert OPERATIONS.keys() == ACTIONS - {"*"} == {*MODEL.operation_names}
    assert {shape.name for shape in MODEL.error_shapes} <= ERRORS.keys()


def test_each_error_has_the_status_and_query_code_of_the_smithy_model():
    """botocore's model omits both. These values are from the model in `@aws-sdk/client-sqs` 3.1193.0."""
    statuses = dict.fromkeys(("InvalidAddress", "ReceiptHandleIsInvalid", "ResourceNotFoundException"), 404)
    statuses |= dict.fromkeys(
        ("InvalidSecurity", "KmsOptInRequired", "OverLimit", "PurgeQueueInProgress", "RequestThrottled"), 403
    )
    prefixed = (
        "BatchEntryIdsNotDistinct",
        "BatchRequestTooLong",
        "EmptyBatchRequest",
        "InvalidBatchEntryId",
        "MessageNotInflight",
        "PurgeQueueInProgress",
        "QueueDeletedRecently",
        "TooManyEntriesInBatchRequest",
        "UnsupportedOperation",
    )
    codes = {name: f"AWS.SimpleQueueService.{name}" for name in prefixed} | {
        "QueueDoesNotExist": "AWS.SimpleQueueService.NonExistentQueue",
        "QueueNameExists": "QueueAlreadyExists",
        "KmsOptInRequired": "KMS.OptInRequired",
        "KmsThrottled": "KMS.ThrottlingException",
    }
    for name in (shape.name for shape in MODEL.error_shapes):
        usual = f"KMS.{name[3:]}Exception" if name.startswith("Kms") else name
        error = SqsError(name, "")
        assert (error.kind.status, error.query_code) == (statuses.get(name, 400), codes.get(name, usual))
