"""Programs that use the SQS protocol."""
