"""The parts of the taskiq broker, `mufakat.taskiq`."""
