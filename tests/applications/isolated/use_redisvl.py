"""redisvl's semantic cache."""

from redisvl.extensions.cache.llm import SemanticCache
from redisvl.query.filter import Tag
from redisvl.utils.vectorize import CustomVectorizer
from rounds import URL, count_rounds, embed


def open_cache() -> SemanticCache:
    return SemanticCache(
        redis_url=URL,
        vectorizer=CustomVectorizer(embed),
        distance_threshold=0.2,
        ttl=3600,
        filterable_fields=[{"name": "user", "type": "tag"}],
    )


open_cache()
cache = open_cache()  # compares its schema with FT.INFO's
for number in count_rounds():
    user = f"user-{number}@example.com"
    cache.store("what is the capital of France", f"Paris {number}", filters={"user": user})
    similar = "what is the capital city of France"
    hits = cache.check(similar, num_results=5, filter_expression=Tag("user") == user)
    assert [hit["response"] for hit in hits] == [f"Paris {number}"], hits
    assert len(cache.check(similar, num_results=10_000)) == number + 1
    assert not cache.check("how tall are giraffes")
cache.delete()
assert not open_cache().check("what is the capital of France")
