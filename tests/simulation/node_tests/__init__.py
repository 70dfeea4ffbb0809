"""Tests of the product on simulated nodes."""
