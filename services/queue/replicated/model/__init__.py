"""The values that all layers share: messages, settings, limits, commands and their results."""
