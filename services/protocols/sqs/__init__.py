"""The Amazon SQS protocol, which lets any program with an AWS SDK use the queues."""
