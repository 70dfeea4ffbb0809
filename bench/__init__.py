"""Benchmarks. Shared hosts are noisy, so most benchmarks alternate between the systems that they compare.

`scenarios` defines the cases, `users` generates the load, and `systems/` has an adapter for each system under test.
`python -m bench` runs the modules of `sections/`, which measure every figure of the docs, and `results` stores the
measurements. `report/` generates the tables and charts of the docs from them. The other programs only print results.
"""
