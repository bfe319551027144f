"""The vector store and the chat history of langchain-redis."""

from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisVectorStore
from redisvl.query.filter import Num
from rounds import URL, count_rounds, embed

TEXTS = ["a brass desk lamp", "an oak dining table", "a floor lamp with linen shade"]


class WordEmbeddings(Embeddings):
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return list(map(embed, texts))

    def embed_query(self, text: str) -> list[float]:
        return embed(text)


store = RedisVectorStore(
    WordEmbeddings(),
    redis_url=URL,
    index_name="products",
    indexing_algorithm="HNSW",
    metadata_schema=[{"name": "batch", "type": "numeric"}],
)
history = RedisChatMessageHistory("session-1", redis_url=URL)
for number in count_rounds():
    store.add_texts(TEXTS, [{"batch": number}] * len(TEXTS))
    for batch in (0, number):
        found = store.similarity_search("desk lamp", k=2, filter=Num("batch") == batch)
        assert [each.page_content for each in found] == TEXTS[::2], found
    history.add_user_message(str(number))
    assert [int(each.content) for each in history.messages] == list(range(number + 1))
history.clear()
assert not history.messages
