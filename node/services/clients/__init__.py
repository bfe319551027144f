"""Client connections: CLIENT, HELLO and AUTH, pauses, and the limits of clients."""
