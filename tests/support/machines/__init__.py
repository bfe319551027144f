"""The surroundings of a server: hosts, containers, certificates and terminals."""
