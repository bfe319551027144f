"""The implementations of the JSON.* commands.

With a JSONPath, a command replies with an array that has a result for each match, or a null where
the match has the wrong type. With a legacy path, a read replies for the first match, and a write
for the last. What a missing key or path gives varies from command to command, as in RedisJSON.
"""
