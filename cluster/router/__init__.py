"""The router: a proxy that presents a cluster as one server to clients without cluster support.

A request passes through :mod:`.guard`, which classifies it, :mod:`.dispatcher`, which picks the
node and retries after redirects and failures, and :mod:`.upstream`, the pipelined connection to
that node. :mod:`.router` is the component that wires these together. The other modules are:

- :mod:`.cross_slot`: executes requests with keys in several slots atomically.
- :mod:`.broadcasting`: sends requests to all masters or all nodes.
- :mod:`.merging`, :mod:`.info` and :mod:`.reports`: merge the replies of several nodes.
- :mod:`.keyless`: commands without keys that concern one slot.
- :mod:`.cluster_commands`: refuses the commands of cluster clients.
- :mod:`.clients` and :mod:`.monitoring`: CLIENT and MONITOR over all nodes and routers, which
  :mod:`.peers` finds.
- :mod:`.ordering`: preserves a client's per-key order across retries.
- :mod:`.transactions`, :mod:`.blocking`, :mod:`.subscriptions`, :mod:`.caching` and
  :mod:`.logins`: commands that depend on connection state.
- :mod:`.slow_reads`: fetches the replies to slow reads over connections of their own.
- :mod:`.cursors`: keeps scans complete across failovers and slot migrations.
- :mod:`.duplicates`: drops pub/sub messages that two nodes deliver.
- :mod:`.discovery` and :mod:`.probe`: fetch the slot map, and verify the identity of nodes.
- :mod:`.watchdog`: detects unresponsive nodes.
- :mod:`.auth_gate`: requires authentication whenever the nodes do.
- :mod:`.rights`: enforces the ACL for requests that no node gets as they are.
- :mod:`.directives`: rejects directives that have no effect on a router.
- :mod:`.encoded`: reads and writes encoded replies without fully decoding them.
"""
