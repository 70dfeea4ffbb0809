"""Seeds that compare the verdicts of sickness with doing nothing: `python -m tests.simulation --health`."""
