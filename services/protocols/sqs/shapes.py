"""Request and response types of the SQS operations, following Amazon's published service model.

The JSON name of a field is derived from its Python name: `queue_url` becomes `QueueUrl`. A field with an
irregular name states that name explicitly. The parameter names in Amazon's older, form-encoded "query protocol" are
derived from the JSON names. Optional fields default to None.
"""

from typing import Annotated

from msgspec import Meta, Struct, field

#: Words that Amazon's field names have in capitals, as in `MD5OfBody`.
_CAPITALS = frozenset({"aws", "md5"})


def _model_name(name: str) -> str:
    return "".join(word.upper() if word in _CAPITALS else word.capitalize() for word in name.split("_"))


class Shape(Struct, rename=_model_name, omit_defaults=True):
    """Base class of all requests and responses. Members that are None are not encoded."""


Integer = Annotated[int, Meta(ge=-(2**31), le=2**31 - 1)]
Long = Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]
#: In the query protocol, the name of a tag is sent as `Key`. (The name of an attribute is sent as `Name`.)
Tags = Annotated[dict[str, str], Meta(extra={"key": "Key"})]


class MessageAttributeValue(Shape):
    """The value of a message attribute. Also used for the model's `MessageSystemAttributeValue`."""

    data_type: str
    string_value: str | None = None
    binary_value: bytes | None = None
    string_list_values: list[str] | None = None
    binary_list_values: list[bytes] | None = None


MessageAttributes = dict[str, MessageAttributeValue]


class BatchResultErrorEntry(Shape):
    id: str
    sender_fault: bool
    code: str
    message: str | None = None


# Queues


class CreateQueue(Shape):
    queue_name: str
    attributes: dict[str, str] | None = None
    tags: Tags | None = field(name="tags", default=None)


class CreateQueueResult(Shape):
    queue_url: str | None = None


class DeleteQueue(Shape):
    queue_url: str


class GetQueueUrl(Shape):
    queue_name: str
    queue_owner_aws_account_id: str | None = None


class GetQueueUrlResult(Shape):
    queue_url: str | None = None


class ListQueues(Shape):
    queue_name_prefix: str | None = None
    next_token: str | None = None
    max_results: Integer | None = None


class ListQueuesResult(Shape):
    queue_urls: list[str] | None = None
    next_token: str | None = None


class GetQueueAttributes(Shape):
    queue_url: str
    attribute_names: list[str] | None = None


class GetQueueAttributesResult(Shape):
    attributes: dict[str, str] | None = None


class SetQueueAttributes(Shape):
    queue_url: str
    attributes: dict[str, str]


class PurgeQueue(Shape):
    queue_url: str


class ListQueueTags(Shape):
    queue_url: str


class ListQueueTagsResult(Shape):
    tags: Tags | None = None


class TagQueue(Shape):
    queue_url: str
    tags: Tags


class UntagQueue(Shape):
    queue_url: str
    tag_keys: list[str]


class AddPermission(Shape):
    queue_url: str
    label: str
    aws_account_ids: list[str]
    actions: Annotated[list[str], Meta(extra={"query": "ActionName"})]


class RemovePermission(Shape):
    queue_url: str
    label: str


# Messages


class MessageToSend(Shape):
    """The fields that SendMessage and an entry of SendMessageBatch have in common."""

    message_body: str
    delay_seconds: Integer | None = None
    message_attributes: MessageAttributes | None = None
    message_system_attributes: MessageAttributes | None = None
    message_deduplication_id: str | None = None
    message_group_id: str | None = None


class SendMessage(MessageToSend, kw_only=True):
    queue_url: str


class SendMessageResult(Shape):
    md5_of_message_body: str | None = None
    md5_of_message_attributes: str | None = None
    md5_of_message_system_attributes: str | None = None
    message_id: str | None = None
    sequence_number: str | None = None


class SendMessageBatchRequestEntry(MessageToSend, kw_only=True):
    id: str


class SendMessageBatch(Shape):
    queue_url: str
    entries: list[SendMessageBatchRequestEntry]


class SendMessageBatchResultEntry(Shape):
    id: str
    message_id: str
    md5_of_message_body: str
    md5_of_message_attributes: str | None = None
    md5_of_message_system_attributes: str | None = None
    sequence_number: str | None = None


class SendMessageBatchResult(Shape):
    successful: list[SendMessageBatchResultEntry]
    failed: list[BatchResultErrorEntry]


class ReceiveMessage(Shape):
    queue_url: str
    attribute_names: list[str] | None = None
    message_system_attribute_names: list[str] | None = None
    message_attribute_names: list[str] | None = None
    max_number_of_messages: Integer | None = None
    visibility_timeout: Integer | None = None
    wait_time_seconds: Integer | None = None
    receive_request_attempt_id: str | None = None


class Message(Shape):
    message_id: str | None = None
    receipt_handle: str | None = None
    md5_of_body: str | None = None
    body: str | None = None
    attributes: dict[str, str] | None = None
    md5_of_message_attributes: str | None = None
    message_attributes: MessageAttributes | None = None


class ReceiveMessageResult(Shape):
    messages: list[Message] | None = None


class DeleteMessage(Shape):
    queue_url: str
    receipt_handle: str


class DeleteMessageBatchRequestEntry(Shape):
    id: str
    receipt_handle: str


class DeleteMessageBatch(Shape):
    queue_url: str
    entries: list[DeleteMessageBatchRequestEntry]


class DeleteMessageBatchResultEntry(Shape):
    id: str


class DeleteMessageBatchResult(Shape):
    successful: list[DeleteMessageBatchResultEntry]
    failed: list[BatchResultErrorEntry]


class ChangeMessageVisibility(Shape):
    queue_url: str
    receipt_handle: str
    visibility_timeout: Integer


class ChangeMessageVisibilityBatchRequestEntry(Shape):
    id: str
    receipt_handle: str
    visibility_timeout: Integer | None = None


class ChangeMessageVisibilityBatch(Shape):
    queue_url: str
    entries: list[ChangeMessageVisibilityBatchRequestEntry]


class ChangeMessageVisibilityBatchResultEntry(Shape):
    id: str


class ChangeMessageVisibilityBatchResult(Shape):
    successful: list[ChangeMessageVisibilityBatchResultEntry]
    failed: list[BatchResultErrorEntry]


# Dead letters


class ListDeadLetterSourceQueues(Shape):
    queue_url: str
    next_token: str | None = None
    max_results: Integer | None = None


class ListDeadLetterSourceQueuesResult(Shape):
    queue_urls: list[str] = field(name="queueUrls")
    next_token: str | None = None


class StartMessageMoveTask(Shape):
    source_arn: str
    destination_arn: str | None = None
    max_number_of_messages_per_second: Integer | None = None


class StartMessageMoveTaskResult(Shape):
    task_handle: str | None = None


class CancelMessageMoveTask(Shape):
    task_handle: str


class CancelMessageMoveTaskResult(Shape):
    approximate_number_of_messages_moved: Long | None = None


class ListMessageMoveTasks(Shape):
    source_arn: str
    max_results: Integer | None = None


class ListMessageMoveTasksResultEntry(Shape):
    task_handle: str | None = None
    status: str | None = None
    source_arn: str | None = None
    destination_arn: str | None = None
    max_number_of_messages_per_second: Integer | None = None
    approximate_number_of_messages_moved: Long | None = None
    approximate_number_of_messages_to_move: Long | None = None
    failure_reason: str | None = None
    started_timestamp: Long | None = None


class ListMessageMoveTasksResult(Shape):
    results: list[ListMessageMoveTasksResultEntry] | None = None
