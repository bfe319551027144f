"""What the command lines of the operator's programs share: options, output and questions."""
