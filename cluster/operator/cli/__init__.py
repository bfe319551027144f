"""Options, output and prompts that the operator's command-line programs share."""
