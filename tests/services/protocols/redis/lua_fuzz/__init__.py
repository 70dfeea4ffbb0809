"""A fuzzer for the Lua sandbox. `make fuzz-lua` runs it."""
