"""The soak test (`make soak`): three nodes serve all protocols for an hour, with a fault every minute.

settings     the settings and limits of the nodes
schedule     the order and the targets of the faults
resources    samples memory, disk use and open files, and checks that they level off
probe        runs a node that reports the statistics of its allocators
leaks        checks that the allocated bytes do not grow
coverage     checks that nodes became sharers, and were reported as sick
chart        draws the samples
run          runs `tests.chaos.workload` with these parts, and makes the final checks
simulated    runs the same programs and faults in the simulator (`make sim-soak`)
census       counts the objects of a simulated node, and checks that no type grows
"""
