"""The soak test (`make soak`): three nodes serve all protocols for an hour, with a fault every minute.

    clients      the same operations through the library, HTTP, SQS and Redis
    workload     the programs that use these clients, and their checkers
    schedule     the order and the targets of the faults
    resources    samples memory, disk use and open files, and checks that they level off
    chart        draws the samples
    run          puts these parts together, and makes the final checks
"""
