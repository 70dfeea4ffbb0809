"""Benchmarks. Shared hosts are noisy, so most benchmarks alternate between the systems that they compare.

`scenarios` defines the cases, and `systems/` runs the systems under test. `native/` loads etcd, NATS and Mufakat's
stream from Go, and `users` generates all other load in Python.
`python -m bench` runs the modules of `sections/`, which measure every figure of the docs, and `results` stores the
measurements. `report/` generates the tables and charts of the docs from them. The other programs only print results.
"""
