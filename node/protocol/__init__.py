"""Wire and text formats: RESP, quoted words, numbers, glob patterns, slots and addresses."""
