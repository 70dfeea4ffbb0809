# The nodes of docker/docker-compose.combined.yml, with their addresses in the container network.
- labels: {cluster: mufakat}
  targets:
    - node1:8001
    - node2:8002
    - node3:8003
