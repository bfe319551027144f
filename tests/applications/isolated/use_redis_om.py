"""redis-om's models, as JSON documents and as hashes."""

from redis_om import EmbeddedJsonModel, Field, HashModel, JsonModel, Migrator, get_redis_connection
from rounds import URL, count_rounds

connection = get_redis_connection(url=URL)


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)

    class Meta:
        database = connection
        embedded = True


class Customer(JsonModel, index=True):
    email: str = Field(index=True)
    orders: int = Field(index=True, sortable=True)
    notes: str = Field(index=True, full_text_search=True)
    hobbies: list[str] = Field(index=True)
    address: Address

    class Meta:
        database = connection


class Product(HashModel, index=True):
    price: float = Field(index=True)

    class Meta:
        database = connection


Migrator().run()
for number in count_rounds():
    customer = Customer(
        email=f"user-{number}@example.com",
        orders=number,
        notes="Enjoys running in the hills",
        hobbies=["chess", "tea"],
        address=Address(city="New York"),
    ).save()
    assert Customer.find(Customer.email == customer.email).all() == [customer]
    query = Customer.find((Customer.notes % "runs") & (Customer.hobbies << ["tea"]))
    assert [each.orders for each in query.sort_by("orders").all()] == list(range(number + 1))
    assert Customer.find(Customer.address.city == "New York").count() == 1
    customer.update(address__city="Oslo")
    assert Customer.get(customer.pk).address.city == "Oslo"
    product = Product(price=9.5).save()
    assert Product.find(Product.price < 10).all() == [product]
    Product.delete(product.pk)
