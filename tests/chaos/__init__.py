"""Real processes that are killed, paused and cut off under the workload.

What may grow under faults
==========================

In the soak test, a server's resident memory grows by a few megabytes. Each cause has a limit:

Server        What grows                                                     Limit
------------  -------------------------------------------------------------  -----------------------
Node, router  Compiled glob patterns, the slow log and the ACL log           1,024 patterns, and the
                                                                             logs' directives

Node          Completion records of closed router connections. Their ten     32 MB
              minutes begin again at each failover

Router        The last position in each feed of messages, one feed for each  16,384 feeds
              router and master

Sentinel      The times of recent hello messages, which change with each     4,096 messages
              epoch
"""
