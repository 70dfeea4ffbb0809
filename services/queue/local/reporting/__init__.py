"""The metrics of the queues, and their history for the web page."""
