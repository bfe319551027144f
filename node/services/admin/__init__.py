"""Commands about the server as a whole: CONFIG, COMMAND, MODULE, SHUTDOWN and others."""
