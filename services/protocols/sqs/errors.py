"""SQS errors, with their HTTP status and their codes in the JSON protocol and in the query protocol.

To reject a request, raise `SqsError` with a code from `ERRORS`. Some applications compare error messages, too. So
use Amazon's exact message where it is known, even if its grammar is odd, and add no hint.
"""

import re
from dataclasses import dataclass

from msgspec import ValidationError

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.base.api.errors import from_raft


@dataclass(frozen=True, slots=True)
class Kind:
    """An error's HTTP status, and its codes in the two protocols. An empty code means the error's name."""

    status: int = 400
    #: The code in the query protocol. SDKs that use the JSON protocol report this code, too.
    query: str = ""
    json: str = ""

    @property
    def is_sender_fault(self) -> bool:
        return self.status < 500


def _prefixed(name: str, status: int = 400) -> Kind:
    return Kind(status, query=f"AWS.SimpleQueueService.{name}")


ERRORS: dict[str, Kind] = {
    # Errors from the SQS service model.
    "BatchEntryIdsNotDistinct": _prefixed("BatchEntryIdsNotDistinct"),
    "BatchRequestTooLong": _prefixed("BatchRequestTooLong"),
    "EmptyBatchRequest": _prefixed("EmptyBatchRequest"),
    "InvalidAddress": Kind(404),
    "InvalidAttributeName": Kind(),
    "InvalidAttributeValue": Kind(),
    "InvalidBatchEntryId": _prefixed("InvalidBatchEntryId"),
    "InvalidIdFormat": Kind(),
    "InvalidMessageContents": Kind(),
    "InvalidSecurity": Kind(403),
    "KmsAccessDenied": Kind(query="KMS.AccessDeniedException"),
    "KmsDisabled": Kind(query="KMS.DisabledException"),
    "KmsInvalidKeyUsage": Kind(query="KMS.InvalidKeyUsageException"),
    "KmsInvalidState": Kind(query="KMS.InvalidStateException"),
    "KmsNotFound": Kind(query="KMS.NotFoundException"),
    "KmsOptInRequired": Kind(403, query="KMS.OptInRequired"),
    "KmsThrottled": Kind(query="KMS.ThrottlingException"),
    "MessageNotInflight": _prefixed("MessageNotInflight"),
    "OverLimit": Kind(403),
    "PurgeQueueInProgress": _prefixed("PurgeQueueInProgress", 403),
    "QueueDeletedRecently": _prefixed("QueueDeletedRecently"),
    "QueueDoesNotExist": _prefixed("NonExistentQueue"),
    "QueueNameExists": Kind(query="QueueAlreadyExists"),
    "ReceiptHandleIsInvalid": Kind(404),
    "RequestThrottled": Kind(403),
    "ResourceNotFoundException": Kind(404),
    "TooManyEntriesInBatchRequest": _prefixed("TooManyEntriesInBatchRequest"),
    "UnsupportedOperation": _prefixed("UnsupportedOperation"),
    # Errors that all AWS services share.
    "AccessDenied": Kind(403, json="AccessDeniedException"),
    "IncompleteSignature": Kind(400, json="IncompleteSignatureException"),
    "InternalFailure": Kind(500),
    "InvalidAction": Kind(400, json="UnknownOperationException"),
    "InvalidClientTokenId": Kind(403, json="UnrecognizedClientException"),
    "InvalidParameterValue": Kind(400, json="InvalidParameterValueException"),
    "MalformedInput": Kind(400, json="SerializationException"),
    "MissingAction": Kind(),
    "MissingAuthenticationToken": Kind(403, json="MissingAuthenticationTokenException"),
    "MissingParameter": Kind(400, json="MissingRequiredParameterException"),
    "ServiceUnavailable": Kind(503),
    "SignatureDoesNotMatch": Kind(403, json="InvalidSignatureException"),
}

#: Maps the `reason` of an `ApiError` (Mufakat's own error) to an SQS code. Other reasons are mapped by HTTP status.
_CODES = {
    "forbidden": "AccessDenied",
    "internal": "InternalFailure",
    "overloaded": "RequestThrottled",
    "quota": "RequestThrottled",
    "too_slow": "ServiceUnavailable",
}

#: An error message repeats at most this many characters of a value.
SHOWN_MAX = 1_024

_MISSING_FIELD = re.compile(r"Object missing required field `(\w+)`")


class SqsError(Exception):
    """An error response. `code` is a key of `ERRORS`. `query_message` replaces `message` in the query protocol."""

    def __init__(self, code: str, message: str, query_message: str = "") -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        # The message may quote a header or a policy. Those can have lone surrogates, which UTF-8 cannot encode.
        self.message = message.encode(errors="replace").decode()
        self.query_message = query_message or self.message
        self.kind = ERRORS[code]

    @property
    def query_code(self) -> str:
        """The code that applications see. Failed batch entries use it, too."""
        return self.kind.query or self.code

    @property
    def json_code(self) -> str:
        return self.kind.json or self.code

    @property
    def fault(self) -> str:
        """ "Sender" if the client caused the error, and "Receiver" if the server did."""
        return "Sender" if self.kind.is_sender_fault else "Receiver"


def invalid_value(parameter: str, value: object, reason: str, code: str = "InvalidParameterValue") -> SqsError:
    return SqsError(code, f"Value {str(value)[:SHOWN_MAX]} for parameter {parameter} is invalid. Reason: {reason}")


def missing_parameter(parameter: str, code: str = "MissingParameter") -> SqsError:
    return SqsError(code, f"The request must contain the parameter {parameter}.")


def no_such_queue() -> SqsError:
    message = "The specified queue does not exist"
    return SqsError("QueueDoesNotExist", f"{message}.", f"{message} for this wsdl version.")


def from_decode_error(error: BaseException | None, message: str) -> SqsError:
    if not isinstance(error, ValidationError):
        return SqsError("MalformedInput", message)
    missing = _MISSING_FIELD.match(str(error))
    return SqsError("InvalidParameterValue", message) if missing is None else missing_parameter(missing[1])


def as_sqs(error: Exception) -> SqsError | None:
    """Converts an expected error to an `SqsError`. Returns None for an unexpected error."""
    if isinstance(error, SqsError):
        return error
    known = error if isinstance(error, ApiError) else from_raft(error)
    return None if known is None else from_api(known)


def from_api(error: ApiError) -> SqsError:
    """Converts an `ApiError`. A temporary error gets a status or a code that makes SDKs retry."""
    usual = "InvalidParameterValue" if error.status < 500 else "ServiceUnavailable"
    return SqsError(_CODES.get(error.reason, usual), error.detail)
