"""The errors that a client gets from Sentrio where a single Redis would have executed its request.

Applications are not written to expect these errors, so their client libraries must raise them as
exceptions. ``ERR`` is not enough: phpredis turns it into ``false``, and Laravel then reports a job
as queued. The first word of an error also decides whether a library retries the request. No library
knows the three error codes below, so every library raises the error and does not retry.

    REFUSED      The command has changed nothing. A script or a module keeps its earlier changes.
    UNCONFIRMED  The command may or may not take effect, because a node or a connection has failed.
    NOREPLY      The command has run, perhaps only in part. Its changes stay, but it has no reply.

If a request has changed nothing and can succeed later or on another node, it instead gets one of
Redis's own error codes, such as CLUSTERDOWN, on which libraries do retry.

Messages with ``%`` are templates. `docs/how-to/troubleshoot.md` describes the codes for users.
"""

# Compiled by mypyc.
from __future__ import annotations

from typing import Final

REFUSED: Final[bytes] = b"REFUSED "
UNCONFIRMED: Final[bytes] = b"UNCONFIRMED "
NOREPLY: Final[bytes] = b"NOREPLY "


# Errors that any server may return.

INTERNAL_ERROR: Final = b"NOREPLY internal error in '%b', see the server's log"
CREDENTIALS_NOT_SAVED: Final = b"REFUSED %b cannot be written: %b. Make the server's dir writable."
REPLY_OVER_NODE_LIMIT: Final = (
    b"NOREPLY The command was executed, but its reply exceeds the node's "
    b"client-output-buffer-limit or maxmemory-clients"
)
REPLIES_OVER_NODE_LIMIT: Final = (
    b"REFUSED The replies of one shard would exceed client-output-buffer-limit, maxmemory-clients "
    b"or 1 GB. Read less in one transaction."
)
TOO_MUCH_PUBLISHED: Final = (
    b"REFUSED The messages that wait for the end of this request would exceed the node's "
    b"client-output-buffer-limit or maxmemory-clients. Publish less in one script or transaction."
)
REPLY_TOO_LARGE_FOR_SCRIPT: Final = (
    b"NOREPLY The command was executed, but its reply is too large for a script"
)
SERVER_EXITS: Final = b"NOREPLY The server exits."
NO_SCRIPT_DEBUGGER: Final = b"REFUSED SCRIPT DEBUG is not supported: use redis.log() in the script"
UNSUPPORTED_PAYLOAD: Final = b"REFUSED The payload for the key "
UNSUPPORTED_VALUE: Final = UNSUPPORTED_PAYLOAD + b"%b has %b, which is not supported."
SLOW_READ_CANCELLED: Final = (
    b"REFUSED The slow read was cancelled, because the client has closed its side of the "
    b"connection. Keep that open until the reply has arrived."
)
SLOW_READ_DIED: Final = (
    b"REFUSED The process that executed this slow read has died, probably for lack of memory. Read "
    b"the data in parts, with SCAN or a smaller range."
)

# Errors of replication.

NOT_REPLICATED: Final = (
    b"UNCONFIRMED The request was executed, but has not been replicated in time. It may or may not "
    b"take effect. Read the data before you repeat it."
)
MIGRATE_IN_TRANSACTION: Final = (
    b"REFUSED With sync-replication, keys of a migrating slot cannot be moved by a transaction or "
    b"a script. Send MIGRATE by itself."
)
NO_SUCCESSOR: Final = b"REFUSED FAILOVER requires a replica that is in the in-sync set."
CANNOT_HAND_OVER: Final = b"REFUSED FAILOVER is not possible: %b"
CANNOT_PROMOTE: Final = b"REFUSED Can't promote this node: %b"
CANNOT_ACCEPT_LOSS: Final = b"REFUSED ACCEPT-LOSS needs sync-replication yes, and loaded data."
REPLICA_DIVERGED: Final = (
    b"REFUSED Commands of the master have failed on the replica, so its data differ. Its log names "
    b"them. It needs a full resync before it can be promoted."
)
REPLICA_WITHOUT_DATA: Final = (
    b"REFUSED This replica has not received its master's data. Its log says why. To promote it and "
    b"lose them, use CLUSTER FAILOVER TAKEOVER."
)

# Errors of modules, including search.

INTERRUPTED: Final = b"UNCONFIRMED The command was interrupted, and may have taken effect: %b"
MODULE_KEY_NOT_SERVED: Final = b"REFUSED '%b' uses a key that this node cannot serve now: %b"
MODULE_CALL_ACROSS_SLOTS: Final = (
    b"REFUSED '%b' cannot call '%b' in a request that spans several slots. Give all keys the same "
    b"hash tag."
)
MODULE_LINK_ACROSS_SLOTS: Final = (
    b"REFUSED '%b' cannot follow a link from the key '%b' to '%b', which is in another slot. Give "
    b"linked keys the same hash tag."
)
NOT_ONE_PER_KEY: Final = (
    b"NOREPLY The command is declared with across_shards='split', so it must return a list with "
    b"one element for each key. Correct its module."
)
LINK_NEEDS_ROUTER: Final = (
    b"REFUSED The command needs the linked key '%b', which is in another slot. Send the command by "
    b"itself through a router, or give linked keys the same hash tag."
)
METADATA_TOO_LARGE: Final = (
    b"REFUSED The metadata of modules would exceed 4 MB. Drop unused definitions."
)
NEEDS_ALL_SHARDS: Final = (
    b"REFUSED '%b' needs all shards of the cluster, so it cannot be part of a transaction or a "
    b"script on one node. Send it by itself, or use a router."
)
WRITES_ALL_SHARDS: Final = (
    b"REFUSED '%b' would change keys on all shards, so it cannot be part of a transaction. Send it "
    b"by itself."
)
MISSING_PACKAGE: Final = b"REFUSED The server lacks the Python package '%b'. Install it: %b"
SHARD_LACKS_MODULE: Final = (
    b"REFUSED A shard lacks the module %b or this version of its function %b. Load the same "
    b"release of the module on all nodes."
)
SHARD_LACKS_FORMAT: Final = (
    b"REFUSED A value cannot move to another shard, whose modules cannot read its format %b. "
    b"Nothing was changed. Load the same release of the module on all nodes."
)
# The error for a write by a module's timer or nested call while a replica cannot read the module's
# values. A client's own request gets TRYAGAIN in that situation.
MODULE_MUST_WAIT: Final = b"REFUSED %b"
MODULE_NEEDS_MANAGED_CLUSTER: Final = (
    b"REFUSED '%b' needs all shards, which a plain cluster cannot provide. Start a managed cluster "
    b"with `sentrio up`, and fill it with `sentrio migrate`."
)
SHARD_DENIES_LOGIN: Final = (
    b"REFUSED The command needs all shards, but the master %b does not accept this node's login. "
    b"Set masteruser and masterauth to a user with all rights."
)

# Errors of requests with keys in several slots.

RESERVED_KEY: Final = (
    b"REFUSED The key '%b' has a name that is reserved for large values on their way between "
    b"shards. Nothing was changed. Rename that key."
)
VALUE_NOT_REBUILT: Final = (
    b"REFUSED A large value cannot move to another shard, because the '%b' that recreates it fails "
    b"there. Nothing was changed. Give the keys the same hash tag."
)
NOT_A_STEP: Final = b"REFUSED '%b' cannot be a step of a transaction"
DECISION_LOST: Final = (
    b"UNCONFIRMED A shard's reply to the transaction was lost. All of it takes effect, or none."
)
COMMIT_INCOMPLETE: Final = (
    b"UNCONFIRMED The transaction was committed, but a shard has not confirmed its part. It "
    b"completes that when it can."
)
COORDINATOR_FAILED: Final = b"UNCONFIRMED The router has failed in a transaction: see its log."
SCRIPT_ABORTED: Final = b"REFUSED The script's transaction was aborted."
SETTING_IN_SCRIPT: Final = (
    b"REFUSED A script with keys in several slots cannot call '%b'. Send it on its own."
)
SCRIPT_KEY_LOCKED: Final = (
    b"REFUSED Script attempted to access an undeclared key in another slot, which a transaction "
    b"has locked. Declare the key, or give all keys the same hash tag."
)

# Errors of the router.

CONNECTION_LOST: Final = (
    b"UNCONFIRMED Connection to the node was lost before its reply. The command may have been "
    b"executed, so it was not sent again. Read the data before you repeat it."
)
WORKER_SILENT: Final = (
    b"UNCONFIRMED A process of the router has not answered in time. Repeat the command."
)
ROUTER_STOPPED: Final = (
    b"UNCONFIRMED The router has stopped, and no reply came within router-drain-timeout. The "
    b"command may have been executed. Read the data before you repeat it."
)
SUBSCRIBER_DROPPED: Final = (
    b"UNCONFIRMED The router closes this connection, whose subscriptions have ended. If the "
    b"command is a write, it may have been executed. Reconnect, and read the data before you "
    b"repeat it."
)
OVERTAKEN: Final = (
    b"REFUSED The node refused the command for a moment, and executed a later one for the same "
    b"key. To keep their order, it was not sent again."
)
RUNAWAY_SCRIPT: Final = (
    b"REFUSED The script ran for longer than busy-reply-threshold, and its master was replaced. "
    b"Its changes were discarded, and it was not sent again. Shorten it, or raise that threshold "
    b"and sync-busy-timeout."
)
RUNAWAY_REQUEST: Final = (
    b"REFUSED The request ran for longer than sync-busy-timeout, or crashed its master, as by "
    b"exhausting its memory. It had no effect, and was not sent again. See that node's log, and "
    b"shorten the request or raise the limit."
)
TWO_MASTERS_LOST: Final = (
    b"REFUSED Two masters in turn were lost with the request in flight, so it may be the cause. It "
    b"had no effect, and was not sent again. See their logs before you repeat it."
)
TOO_MANY_SLOW_READS: Final = (
    b"REFUSED Other slow reads have kept the node busy for router-timeout. Send fewer at a time, "
    b"or raise slow-read-max-children."
)
CONNECTION_KEEPS_CLOSING: Final[bytes] = (
    b"REFUSED The node has closed the connection several times instead of replying. The request or "
    b"its reply may exceed a limit of the node: see its log."
)
REPLY_OVER_CLIENT_LIMIT: Final = b"NOREPLY The reply exceeds the client's limit"
MULTI_REVOKED: Final = (
    b"NOREPLY The user has just lost the right to MULTI, so the commands of this transaction were "
    b"executed one by one."
)
ROUTER_LOGIN_DENIED: Final = (
    b"REFUSED The nodes do not accept the router's own login, see its log. Give it their "
    b"cluster-secret. If they have none, give it their password with requirepass, or a user with "
    b"masteruser and masterauth."
)
ROUTER_NEEDS_MANAGED_CLUSTER: Final = (
    b"REFUSED A router needs a managed cluster, and this one is plain. Use a cluster client at the "
    b"nodes' own ports, or start a cluster with `sentrio up` and fill it with `sentrio migrate`."
)
ROUTER_MAY_NOT_IMPERSONATE: Final = (
    b"REFUSED The router's own user may not act for clients. Give the router the nodes' "
    b"cluster-secret, or give its masteruser all rights: ~* &* +@all."
)
ROUTER_LACKS_RIGHTS: Final = (
    b"REFUSED The request needs a transaction over several slots, which the router's own user may "
    b"not run. Give its masteruser all rights: ~* &* +@all. The node has replied: %b"
)
RULES_UNREADABLE: Final = (
    b"REFUSED The router cannot read this user's rights. Give its masteruser +acl|getuser. The "
    b"node has replied: %b"
)
NODE_IS_FULL: Final[bytes] = (
    b"REFUSED A node has reached its maxclients, and accepts no connection from the router. Raise "
    b"that limit."
)
ROUTER_LACKS_DATABASE: Final = (
    b"REFUSED DB index is out of range: the router has %d databases. Start it with as many as the "
    b"nodes have (--databases)."
)
NODES_LACK_DATABASES: Final = (
    b"REFUSED SELECT is not allowed in cluster mode. The nodes have one database: start them with "
    b"cluster-databases 16."
)
CONCERNS_ONE_NODE: Final = (
    b"REFUSED '%b' concerns one node, and a router does not pass it on. Send it to the node's own "
    b"port."
)
FILES_OF_ONE_NODE: Final = (
    b"REFUSED '%b' names the files of one node, which hold only its shard's keys. Use `sentrio "
    b"cluster backup` to copy all keys, or send the request to the node's own port."
)
MASTERS_DIFFER: Final = (
    b"REFUSED The masters have different values of '%b'. Ask each node at its own port, or give "
    b"them one value with CONFIG SET."
)
NO_SWAPDB: Final = (
    b"REFUSED SWAPDB cannot swap the databases of all shards at once. Let the clients SELECT the "
    b"other database instead, or move keys with MOVE."
)
ROUTER_NOT_CONFIGURABLE: Final = (
    b"REFUSED Each server has its own '%b'. Restart the router with it, or set it at a node's own "
    b"port."
)
SETTING_NOT_ADOPTED: Final = (
    b"UNCONFIRMED The nodes have the new value, but this router does not: %b. Repeat CONFIG SET."
)
CATALOG_HAS_NO_QUORUM: Final = (
    b"REFUSED Users, settings, functions and indexes cannot be changed, because no majority of "
    b"sync-sentinels answers. Start them, or check sync-sentinels and the credentials for them."
)
NEEDS_MANAGED_CLUSTER: Final = (
    b"REFUSED The command needs a managed cluster, and this one is plain. Start a cluster with "
    b"`sentrio up`, and fill it with `sentrio migrate`."
)
CATALOG_IS_FULL: Final = (
    b"REFUSED The cluster's users, settings, functions and indexes would exceed 5 MB. Delete some."
)
CATALOG_UNCONFIRMED: Final = (
    b"UNCONFIRMED The sentinels or a shard have not confirmed the change in time. It may still "
    b"take effect. See `sentrio cluster check`."
)
USERS_IN_TRANSACTION: Final = (
    b"REFUSED A transaction cannot wait for a change of the cluster's users. Send it outside MULTI."
)
USERS_NOT_SHARED: Final = (
    b"REFUSED Users cannot be changed, because anyone can write to the sentinels that would store "
    b"them. Give all servers a cluster-secret."
)
USERS_NEED_NEWER_NODE: Final = (
    b"REFUSED Users cannot be changed through this router until a node has been upgraded. Upgrade "
    b"the nodes."
)
USERS_DIFFER: Final = (
    b"REFUSED The node %b has other users in its configuration than %b. Give all nodes the same "
    b"ones, and the same version of Sentrio."
)
USERS_NOT_SEEDED: Final = (
    b"REFUSED The nodes apply their configured users themselves, until all servers have a "
    b"cluster-secret. See `sentrio status`."
)
USERS_NOT_APPLIED: Final = (
    b"UNCONFIRMED The sentinels have stored the change, but %b has not applied it in time. Check "
    b"that it reaches them."
)
SENTINEL_HAS_NO_USERS: Final = (
    b"REFUSED This sentinel has the users of its cluster. Change them through a router or a node."
)
SERVERS_NEED_USER: Final = (
    b"REFUSED The servers log in to each other as the user '%b', so it cannot be restricted. Give "
    b"all nodes, sentinels and routers a cluster-secret first."
)
PASSWORD_IS_SECRET: Final = (
    b"REFUSED The cluster secret cannot also be a password of the user '%b'. Choose another value."
)
PASSWORD_WITH_LOCAL_DIRECTIVE: Final = (
    b"REFUSED '%b' is set at each node, but requirepass in the catalog. Set them separately."
)
RESERVED_NAME: Final = (
    b"REFUSED This client name is reserved for the connections of routers and sentinels, which "
    b"CLIENT LIST leaves out. Connect with another name."
)
NO_CLUSTER_SECRET: Final = b"REFUSED This server has no cluster-secret. Log in with a password."
OTHER_SERVER: Final = b"REFUSED This login is meant for another server. Check the address."
PASSWORD_NOT_VALID: Final = (
    b"REFUSED The default user has no password with this hash. Name one of ACL GETUSER default."
)


# Errors of the commands with which other tools repair a cluster.

SLOT_MAY_HAVE_KEYS: Final = (
    b"REFUSED Slot %d belongs to another shard, which may still have its keys. Move it with "
    b"`sentrio cluster reshard`, or if that shard is lost, run `sentrio cluster fix`."
)
MAY_BE_LAST_COPY: Final = (
    b"REFUSED Node %b may have the only copy of its shard's keys. Start it, or give the keys up "
    b"with `sentrio cluster fix`."
)
