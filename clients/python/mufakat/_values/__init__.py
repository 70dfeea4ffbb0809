"""Checks the arguments of public methods, and converts the values of a program to JSON and back."""
