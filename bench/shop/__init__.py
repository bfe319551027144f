"""A shop's mixed requests, which arrive at random, whether or not the servers keep up.

- :mod:`.catalogue`: the requests, their data, and the replies that they must get.
- :mod:`.load`: the clients that send them.
- :mod:`.redis_cluster` and :mod:`.cluster_load`: a Redis Cluster, and clients that route by slot.
- :mod:`.points`: lets deployments take turns at one rate, and measures each.
- :mod:`.latency`: latency against offered load, beside Redis and Valkey (`./run bench shop`).
- :mod:`.growth`: what more shards cost, and how much of that is due to sharing the cores.
- :mod:`.baseline`: the comparison with another build.
- :mod:`.delays`: one rate with a slow network, and with a slow disk.
- :mod:`.overload`: more requests than the cluster can serve.
"""
