"""Access control: the ACL commands and the log of denials."""
