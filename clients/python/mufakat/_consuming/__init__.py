"""The classes that `mufakat.messages` exports."""
