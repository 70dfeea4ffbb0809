"""Runs three nodes by host name under the faults of real networks, and checks what their clients observe.

machines      the network namespaces, their addresses, and links that lose large packets
name_server   a DNS server that can fail, hang and lag behind
nodes         starts the nodes with the settings of docs/operate/deployment.md
faults        the faults, and their order
run           runs the programs of the history test and a worker of the library under the faults
"""
