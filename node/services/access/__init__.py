"""Access control: the ACL commands and the log of denials.

The users of a managed cluster
==============================

- A change of users cannot be part of a transaction.
- A dead server blocks no change, and a stalled one delays the reply by a few seconds.
- Revoking needs no room in the catalog. Nor does narrowing a user's rights, unless its rules then
  take more than 2 KB.
- Deleting a user closes its connections. A new user with the same name inherits none of them. As in
  Redis, disabling a user or removing a password closes no connection.
  `sentrio cluster password retire` does, at a server that misses the change as soon as it is back.
- CLIENT LIST and CLIENT KILL also take `OTHER-PASSWORD SHA256` and `OTHER-SECRET SHA256`. They
  select the default user's clients, or the operators, whose login has another hash.
- ACL LOAD leaves the default user alone unless the file names it. It is refused if the files of the
  reachable nodes differ.

A router that has a `requirepass` of its own demands a login even if the default user needs none.

A node that has not joined a cluster has the users of its configuration. When it joins, it closes
every connection whose login the cluster refuses.

A proof names the server that it is meant for, so it cannot be relayed from a dead server's address
to a live one. That name is the ID of the node or sentinel, or the port for the tools of
`sentrio up`. For an address in `sync-sentinels`, it is any sentinel but those that answer at the
others. A seed's or a router's address may be a published port or a Service, so a proof for it names
only the kind of server. A tool's first proof names none.

Without a secret
================

Until every node, sentinel and router has the secret, each server has the users of its own
configuration, changed by ACL commands. An edit of its files wins over an earlier command. A command
is refused if it would restrict the user that the servers log in as, or if the nodes have a password
and a sentinel has none.
"""
