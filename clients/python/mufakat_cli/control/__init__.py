"""The commands `mufakat partition`, `heal` and `transfer-leader`, which control Raft on a running cluster."""
