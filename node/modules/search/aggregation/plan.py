"""Turns clauses into steps, and works out which fields they need from the documents."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from sentrio.node.module_api import Arguments, Context, ReplyError
from sentrio.node.modules.search.aggregation.clauses import (
    Clause,
    ExpressionClause,
    GroupClause,
    LimitClause,
    LoadClause,
    SortClause,
    reject_unknown,
)
from sentrio.node.modules.search.aggregation.loader import PropertyLoader
from sentrio.node.modules.search.aggregation.multivalue import return_matches
from sentrio.node.modules.search.aggregation.reducers import take_reducer
from sentrio.node.modules.search.aggregation.steps import (
    Apply,
    Arrange,
    Filter,
    GroupBy,
    Step,
    find_arrangement,
)
from sentrio.node.modules.search.expressions import compile_expression
from sentrio.node.modules.search.schema import Schema

# The maximum number of operations on each row.
MAX_OPERATIONS: Final = 8192


class Plan:
    """The fields that an aggregation loads, and the steps that it runs.

    ``computed`` names the properties that the query provides, such as distances. The constructor
    raises ReplyError if the clauses are invalid.
    """

    def __init__(
        self,
        ctx: Context,
        schema: Schema,
        clauses: list[Clause],
        params: Mapping[bytes, bytes],
        computed: Iterable[bytes],
    ) -> None:
        self.loader = PropertyLoader()
        self.steps: list[Step] = []
        self.is_grouped = False
        self._schema = schema
        self._params = params
        self._draw_bits = ctx.server.random.getrandbits
        self._known = set(computed)  # the properties that are available to the next step
        self._operations = len(clauses) + 2
        for clause in clauses:
            self._add(clause)
            if self._operations > MAX_OPERATIONS:
                raise ReplyError(f"The steps exceed the maximum of {MAX_OPERATIONS} operations")

    def arrange(self) -> Arrange:
        """Return the step for SORTBY and LIMIT (:class:`Arrange`), and append it if it is missing.

        As in Redis, all SORTBY and LIMIT clauses since the last GROUPBY share one step.
        """
        step = find_arrangement(self.steps)
        if step is None:
            self.steps.append(step := Arrange())
        return step

    def _add(self, clause: Clause) -> None:
        match clause:
            case LoadClause():
                self._add_load(clause)
            case ExpressionClause():
                self._add_expression(clause)
            case SortClause():
                self._add_sort(clause)
            case LimitClause():
                step = self.arrange()
                step.offset, step.count = clause.offset, clause.count
            case GroupClause():
                self._add_group(clause)

    def _require(self, name: bytes) -> bytes:
        """Make sure that a property is available to the next step, and return its name."""
        self._operations += 1
        if name in self._known:
            return name
        if self.is_grouped or not (name in self._schema.fields or self.loader.loads_all):
            raise ReplyError(
                b"Property `%b` not loaded nor in %b"
                % (name, b"pipeline" if self.is_grouped else b"schema")
            )
        self._known.add(name)
        self.loader.fields[name] = name
        self.loader.implicit.add(name)
        return name

    def _add_load(self, clause: LoadClause) -> None:
        if self.is_grouped:
            raise ReplyError("LOAD cannot be applied after projectors or reducers")
        if clause.fields is None:
            self.loader.loads_all = True
            return
        self.loader.fields.update(clause.fields)
        self.loader.implicit.difference_update(clause.fields)
        self._known.update(clause.fields)
        self._operations += len(clause.fields)

    def _add_expression(self, clause: ExpressionClause) -> None:
        expression = compile_expression(clause.text, self._params)
        if clause.shown:
            expression = return_matches(expression, clause.shown)
        self._operations += expression.size
        for name in expression.properties:
            self._require(name)
        if clause.name is None:
            self.steps.append(Filter(expression))
        else:
            self.steps.append(Apply(expression, clause.name))
            self._known.add(clause.name)

    def _add_sort(self, clause: SortClause) -> None:
        step = self.arrange()
        if step.keys:
            raise ReplyError(
                "Multiple SORTBY steps are not allowed. Sort multiple fields in a single step"
            )
        # Move the sorting step to the end of the plan. It also serves LIMIT, so an earlier LIMIT
        # may have created it ahead of the steps that compute its sort keys.
        self.steps = [*(each for each in self.steps if each is not step), step]
        step.keys = [(self._require(name), is_descending) for name, is_descending in clause.keys]
        step.count = clause.count or step.count

    def _add_group(self, clause: GroupClause) -> None:
        step = GroupBy(list(map(self._require, clause.names)), {})
        for reduction in clause.reductions:
            args = Arguments(reduction.words, 0)
            step.reducers[reduction.name] = take_reducer(
                reduction.function, args, self._require, self._draw_bits
            )
            if args.remaining():
                raise reject_unknown(args.take(), reduction.function)
        self._known = set()
        for name in (*clause.names, *(reduction.name for reduction in clause.reductions)):
            if name in self._known:
                raise ReplyError(b"Property `%b` specified more than once" % name)
            self._known.add(name)
        self._operations += len(self._known)
        self.steps.append(step)
        self.is_grouped = True
