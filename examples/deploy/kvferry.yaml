# /etc/kvferry/kvferry.yaml, for kvferry.service. "kvferry config example" describes all keys.

# Any nodes of the cluster. The list may include this one, so all hosts can share the file.
join: [10.0.0.1, 10.0.0.2]

# Start the engines with KVFERRY_ENGINE_SOCKET set to this path.
engine-socket: /run/kvferry/engines.sock

# The same on all hosts: head -c 32 /dev/urandom | base64
gossip-key-file: /etc/kvferry/gossip.key

# Keep TimeoutStopSec of the unit 10 s above this.
drain-timeout: 20s
