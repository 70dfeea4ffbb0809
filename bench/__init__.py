"""Benchmarks. Shared hosts are noisy, so most benchmarks compare with a baseline or another system in the same run.

`scenarios` defines the cases, `users` generates the load, and `systems/` has an adapter for each system under test.
`measure` runs one case and `results` stores the measurements. The entry points are `python -m bench`, `compare` and
`peers`. `report` generates the tables of docs/performance.md from their result files.
"""
