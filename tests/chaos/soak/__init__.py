"""The soak test (`make soak`): three nodes serve all protocols for an hour, with a fault every minute.

schedule     the order and the targets of the faults
resources    samples memory, disk use and open files, and checks that they level off
coverage     checks that nodes became sharers, and were reported as sick
chart        draws the samples
run          runs `tests.chaos.workload` with these parts, and makes the final checks
"""
