"""LangGraph's checkpointer and store."""

import operator
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt
from rounds import DIMENSIONS, URL, count_rounds, embed


class State(TypedDict):
    steps: Annotated[list[str], operator.add]


builder = StateGraph(State)
builder.add_node("draft", lambda state: {"steps": ["drafted"]})
builder.add_node("review", lambda state: {"steps": [interrupt("Approve?")]})
builder.add_edge(START, "draft")
builder.add_edge("draft", "review")
index = {"dims": DIMENSIONS, "embed": lambda texts: list(map(embed, texts)), "fields": ["text"]}

with (
    RedisSaver.from_conn_string(URL) as saver,
    RedisStore.from_conn_string(URL, index=index) as store,
):
    saver.setup()
    store.setup()
    graph = builder.compile(checkpointer=saver, store=store)
    for number in count_rounds():
        config = {"configurable": {"thread_id": f"thread-{number}"}}
        graph.invoke({"steps": ["asked"]}, config)
        assert graph.get_state(config).next == ("review",)
        result = graph.invoke(Command(resume="approved"), config)
        assert result == {"steps": ["asked", "drafted", "approved"]}, result
        history = [len(each.values["steps"]) for each in graph.get_state_history(config)]
        assert history == [3, 2, 1, 0], history
        saver.delete_thread(f"thread-{number}")
        assert not list(saver.list(config))

        namespace = ("memories", f"user{number}")
        store.put(namespace, "drink", {"text": "likes green tea"})
        store.put(namespace, "pet", {"text": "owns two cats"})
        assert store.get(("memories", "user0"), "drink").value == {"text": "likes green tea"}
        found = [item.key for item in store.search(namespace, query="two cats")]
        assert found == ["pet", "drink"], found
        store.delete(namespace, "pet")
        assert [item.key for item in store.search(namespace)] == ["drink"]
