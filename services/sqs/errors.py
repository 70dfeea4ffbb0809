"""How SQS refuses: each code as its two protocols have it, the status, and whose fault it is.

Code of ours refuses by raising `SqsError`, with a code of the table and a sentence that says what to do.
"""

from dataclasses import dataclass

from msgspec import ValidationError

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.api.errors import from_raft


@dataclass(frozen=True, slots=True)
class Kind:
    """One row of the table. Without codes of its own, an error has the same in both protocols."""

    status: int = 400
    #: In the query protocol. SDKs of the JSON protocol tell this one, too.
    query: str = ""
    json: str = ""

    @property
    def is_senders(self) -> bool:
        """Whether the request is to blame, and not the service."""
        return self.status < 500


def _ours(name: str, status: int = 400) -> Kind:
    """An error with the prefix that SQS's own have."""
    return Kind(status, query=f"AWS.SimpleQueueService.{name}")


ERRORS: dict[str, Kind] = {
    # Of the service's model.
    "BatchEntryIdsNotDistinct": _ours("BatchEntryIdsNotDistinct"),
    "BatchRequestTooLong": _ours("BatchRequestTooLong"),
    "EmptyBatchRequest": _ours("EmptyBatchRequest"),
    "InvalidAddress": Kind(404),
    "InvalidAttributeName": Kind(),
    "InvalidAttributeValue": Kind(),
    "InvalidBatchEntryId": _ours("InvalidBatchEntryId"),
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
    "MessageNotInflight": _ours("MessageNotInflight"),
    "OverLimit": Kind(403),
    "PurgeQueueInProgress": _ours("PurgeQueueInProgress", 403),
    "QueueDeletedRecently": _ours("QueueDeletedRecently"),
    "QueueDoesNotExist": _ours("NonExistentQueue"),
    "QueueNameExists": Kind(query="QueueAlreadyExists"),
    "ReceiptHandleIsInvalid": Kind(404),
    "RequestThrottled": Kind(403),
    "ResourceNotFoundException": Kind(404),
    "TooManyEntriesInBatchRequest": _ours("TooManyEntriesInBatchRequest"),
    "UnsupportedOperation": _ours("UnsupportedOperation"),
    # Of every service.
    "AccessDenied": Kind(403, json="AccessDeniedException"),
    "IncompleteSignature": Kind(400, json="IncompleteSignatureException"),
    "InternalFailure": Kind(500),
    "InvalidAction": Kind(400, json="UnknownOperationException"),
    "InvalidClientTokenId": Kind(403, json="UnrecognizedClientException"),
    "InvalidParameterValue": Kind(400, json="InvalidParameterValueException"),
    "MalformedInput": Kind(400, json="SerializationException"),
    "MissingAuthenticationToken": Kind(403, json="MissingAuthenticationTokenException"),
    "MissingParameter": Kind(400, json="MissingRequiredParameterException"),
    "ServiceUnavailable": Kind(503),
    "SignatureDoesNotMatch": Kind(403, json="InvalidSignatureException"),
}

#: What SQS calls a reason of `services.api.errors`, where the status does not say enough.
_CODES = {
    "forbidden": "AccessDenied",
    "internal": "InternalFailure",
    "overloaded": "RequestThrottled",
    "quota": "RequestThrottled",
    "too_slow": "ServiceUnavailable",
}


class SqsError(Exception):
    """A refusal, as the client hears of it. `code` is one of `ERRORS`; `message` says in a sentence what to do."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.kind = ERRORS[code]

    @property
    def query_code(self) -> str:
        """What programs know the error by; also in the entry of a batch."""
        return self.kind.query or self.code

    @property
    def json_code(self) -> str:
        return self.kind.json or self.code

    @property
    def whose(self) -> str:
        """Whose fault it is, in SQS's words."""
        return "Sender" if self.kind.is_senders else "Receiver"


def misread(error: BaseException | None, message: str) -> SqsError:
    """The refusal of a request that msgspec could not read because of `error`."""
    if not isinstance(error, ValidationError):
        return SqsError("MalformedInput", message)
    is_missing = str(error).startswith("Object missing required field")
    return SqsError("MissingParameter" if is_missing else "InvalidParameterValue", message)


def as_sqs(error: Exception) -> SqsError | None:
    """What a client of SQS is told where `error` was raised on purpose; None where it was not."""
    if isinstance(error, SqsError):
        return error
    known = error if isinstance(error, ApiError) else from_raft(error)
    return None if known is None else from_api(known)


def from_api(error: ApiError) -> SqsError:
    """A refusal of ours. What may go well later has a status or a code with which SDKs try again by themselves."""
    usual = "InvalidParameterValue" if error.status < 500 else "ServiceUnavailable"
    return SqsError(_CODES.get(error.reason, usual), error.detail)
