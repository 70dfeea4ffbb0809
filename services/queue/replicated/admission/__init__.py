"""Decides whether new messages, queues and labels fit."""
