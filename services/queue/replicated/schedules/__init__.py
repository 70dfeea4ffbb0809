"""Schedules: messages that are enqueued repeatedly, by a cron expression or at an interval."""
