"""The parts on which all three services build."""
