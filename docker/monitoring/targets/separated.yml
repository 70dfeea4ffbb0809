# The nodes of docker/docker-compose.yml, with their addresses in the container network.
- labels: {cluster: mufakat}
  targets:
    - node1:8000
    - node2:8001
    - node3:8002
    - queue1:8100
    - queue2:8101
    - queue3:8102
    - cache1:8200
    - cache2:8201
    - cache3:8202
