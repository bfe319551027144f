from sentrio.modules import Context, Module, Observer, Server

module = Module("carts")
PREFIX = module.directive("carts.prefix", "cart:", "The prefix of the keys that hold carts.")


class AbandonedCarts(Observer):
    def __init__(self, server: Server) -> None:
        self.server = server
        self.count = 0

    def key_event(self, db: int, key: bytes, event: bytes) -> None:
        if event == b"expired" and key.startswith(self.server.get(PREFIX).encode()):
            self.count += 1


def publish_count(ctx: Context) -> None:
    ctx.call("PUBLISH", "abandoned-carts", ctx.server.state(AbandonedCarts).count)


@module.on_load
def start(server: Server) -> None:
    server.observe(server.state(AbandonedCarts))
    server.every(60, publish_count, write=True)


@module.info("stats")
def describe(server: Server) -> dict[str, int]:
    return {"abandoned": server.state(AbandonedCarts).count}
