"""The implementations of the JSON.* commands.

With a JSONPath, a command replies with an array that has a result for each match, or a null where
the match has the wrong type. With a legacy path, a read replies with the result for the first
match, and a write with the result for the last match. As in RedisJSON, the reply for a missing key
or path varies from command to command.
"""
