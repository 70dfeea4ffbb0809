"""The process and its operating system: signals, open files, disk space and processor time."""
