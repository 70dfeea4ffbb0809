"""Generates the tables and charts of docs/performance.md from the result files of the benchmarks."""
