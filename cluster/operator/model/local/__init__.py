"""A deployment that `sentrio up` runs: its plan, folder, certificates and control socket."""
