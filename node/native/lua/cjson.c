#include "lua/cjson.h"

#include <strings.h>

#include "base/number.h"
#include "lua/machine.h"
#include "lua/strbuf.h"

/* The options that scripts can set. Each table that cjson.new() returns has its own options. */
typedef struct {
    int sparse_convert; /* Encode sparse arrays as objects instead of refusing them. */
    int sparse_ratio;   /* An array is sparse if its length exceeds its elements by this factor. */
    int sparse_safe;    /* An array of up to this length is never sparse. */
    int encode_depth;
    int decode_depth;
    int encode_invalid; /* NaN and infinity: 0 refuses them, 1 writes them, 2 writes null. */
    int decode_invalid; /* Accept NaN, infinity, hexadecimal numbers and leading zeros. */
    int keep_buffer;    /* Scripts can set this, as in lua-cjson, but it has no effect. */
    int precision;      /* Significant digits of encoded numbers. */
} CjsonOptions;

static const CjsonOptions cjson_defaults = {
    .sparse_ratio = 2,
    .sparse_safe = 10,
    .encode_depth = 1000,
    .decode_depth = 1000,
    .decode_invalid = 1,
    .keep_buffer = 1,
    .precision = 14,
};

static CjsonOptions *
cjson_get_options(lua_State *L)
{
    return lua_touserdata(L, lua_upvalueindex(2));
}

/* Encoding. */

static void
cjson_encode_string(Strbuf *buffer, const char *text, size_t length)
{
    strbuf_add_byte(buffer, '"');
    size_t copied = 0;
    for (size_t i = 0; i < length; i++) {
        unsigned char c = (unsigned char)text[i];
        if (c >= ' ' && c != '"' && c != '\\' && c != '/' && c != 127)
            continue;
        strbuf_add(buffer, text + copied, i - copied);
        copied = i + 1;
        char escape[7] = {'\\', (char)c, 0};
        switch (c) {
        case '"':
        case '\\':
        case '/':
            break;
        case '\b':
            escape[1] = 'b';
            break;
        case '\t':
            escape[1] = 't';
            break;
        case '\n':
            escape[1] = 'n';
            break;
        case '\f':
            escape[1] = 'f';
            break;
        case '\r':
            escape[1] = 'r';
            break;
        default:
            snprintf(escape, sizeof escape, "\\u%04x", c);
        }
        strbuf_add(buffer, escape, strlen(escape));
    }
    strbuf_add(buffer, text + copied, length - copied);
    strbuf_add_byte(buffer, '"');
}

static void
cjson_encode_number(Strbuf *buffer, const CjsonOptions *options, double number)
{
    char text[40];
    int length;
    if (!isfinite(number)) {
        if (options->encode_invalid == 0)
            luaL_error(buffer->L, "Cannot serialise number: must not be NaN or Inf");
        const char *word = options->encode_invalid == 2 ? "null"
                           : isnan(number)              ? "nan"
                           : number < 0                 ? "-inf"
                                                        : "inf";
        strbuf_add(buffer, word, strlen(word));
        return;
    }
    /* Fast path for integers of up to 14 digits. snprintf() with "%.14g" gives the same result, but
       is many times slower. */
    if (options->precision == 14 && fabs(number) < 1e14 && number == (double)(int64_t)number
        && !(number == 0 && signbit(number))) {
        unsigned char digits[NUMBER_MAX_INT_BYTES];
        strbuf_add(buffer, digits, number_write_int(digits, (int64_t)number) - digits);
        return;
    }
    length = snprintf(text, sizeof text, "%.*g", options->precision, number);
    strbuf_add(buffer, text, (size_t)length);
}

/* Return the length of the array on top of the stack, or 0 for a table that becomes an object. */
static int
cjson_measure_array(lua_State *L, const CjsonOptions *options)
{
    assert(lua_type(L, -1) == LUA_TTABLE);
    int last = 0, count = 0;
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        double key = lua_type(L, -2) == LUA_TNUMBER ? lua_tonumber(L, -2) : 0;
        if (!(key >= 1 && floor(key) == key)) {
            lua_pop(L, 2);
            return 0;
        }
        /* As in Redis, a key that overflows an int is converted to INT_MIN. */
        if (key > last)
            last = key <= INT_MAX ? (int)key : INT_MIN;
        count++;
        lua_pop(L, 1);
    }
    if (options->sparse_ratio > 0 && last > (int64_t)count * options->sparse_ratio
        && last > options->sparse_safe) {
        if (!options->sparse_convert)
            luaL_error(L, "Cannot serialise table: excessively sparse array");
        return 0;
    }
    return last > 0 ? last : 0;
}

/* Encode the value on top of the stack without popping it. `depth` is the number of tables that
   enclose the value. */
static void
cjson_encode_value(Strbuf *buffer, const CjsonOptions *options, int depth)
{
    lua_State *L = buffer->L;
    size_t length;
    const char *text;
    int type = lua_type(L, -1);
    switch (type) {
    case LUA_TSTRING:
        text = lua_tolstring(L, -1, &length);
        cjson_encode_string(buffer, text, length);
        return;
    case LUA_TNUMBER:
        cjson_encode_number(buffer, options, lua_tonumber(L, -1));
        return;
    case LUA_TBOOLEAN:
        if (lua_toboolean(L, -1))
            strbuf_add(buffer, "true", 4);
        else
            strbuf_add(buffer, "false", 5);
        return;
    case LUA_TTABLE:
        break;
    case LUA_TLIGHTUSERDATA:
        if (lua_touserdata(L, -1) != NULL)
            luaL_error(L, "Cannot serialise %s: type not supported", lua_typename(L, type));
        /* fall through */
    case LUA_TNIL:
        strbuf_add(buffer, "null", 4);
        return;
    default:
        luaL_error(L, "Cannot serialise %s: type not supported", lua_typename(L, type));
    }
    depth++;
    if (depth > options->encode_depth || !lua_checkstack(L, 3) || !machine_has_c_stack(0))
        luaL_error(L, "Cannot serialise, excessive nesting (%d)", depth);
    int elements = cjson_measure_array(L, options);
    if (elements > 0) {
        for (int i = 1; i <= elements; i++) {
            strbuf_add_byte(buffer, i == 1 ? '[' : ',');
            lua_rawgeti(L, -1, i);
            cjson_encode_value(buffer, options, depth);
            lua_pop(L, 1);
        }
        strbuf_add_byte(buffer, ']');
        return;
    }
    strbuf_add_byte(buffer, '{');
    lua_pushnil(L);
    for (int i = 0; lua_next(L, -2); i++) {
        if (i > 0)
            strbuf_add_byte(buffer, ',');
        switch (lua_type(L, -2)) {
        case LUA_TNUMBER:
            strbuf_add_byte(buffer, '"');
            cjson_encode_number(buffer, options, lua_tonumber(L, -2));
            strbuf_add_byte(buffer, '"');
            break;
        case LUA_TSTRING:
            text = lua_tolstring(L, -2, &length);
            cjson_encode_string(buffer, text, length);
            break;
        default:
            luaL_error(L, "Cannot serialise %s: table key must be a number or string",
                       lua_typename(L, lua_type(L, -2)));
        }
        strbuf_add_byte(buffer, ':');
        cjson_encode_value(buffer, options, depth);
        lua_pop(L, 1);
    }
    strbuf_add_byte(buffer, '}');
}

static int
cjson_encode(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return luaL_argerror(L, 1, "expected 1 argument");
    Strbuf buffer;
    strbuf_open(&buffer, L);
    cjson_encode_value(&buffer, cjson_get_options(L), 0);
    strbuf_push(&buffer);
    return 1;
}

/* Decoding. */

typedef enum {
    CJSON_OBJECT_START,
    CJSON_OBJECT_END,
    CJSON_ARRAY_START,
    CJSON_ARRAY_END,
    CJSON_STRING,
    CJSON_NUMBER,
    CJSON_BOOLEAN,
    CJSON_NULL,
    CJSON_COLON,
    CJSON_COMMA,
    CJSON_END,
    CJSON_INVALID,
} CjsonTokenKind;

static const char *const cjson_token_names[] = {
    "T_OBJ_BEGIN", "T_OBJ_END", "T_ARR_BEGIN", "T_ARR_END", "T_STRING", "T_NUMBER",
    "T_BOOLEAN",   "T_NULL",    "T_COLON",     "T_COMMA",   "T_END",
};

typedef struct {
    CjsonTokenKind kind;
    size_t position;
    /* For a string, its bytes, which are valid until the next token is read. For an invalid token,
       the reason why it is invalid. */
    const char *text;
    size_t length;
    double number; /* the value of a number; for a boolean, 1 or 0 */
} CjsonToken;

/* The state of decoding. Like every Lua string, `text` ends with a zero byte. An embedded zero byte
   also ends the input. */
typedef struct {
    lua_State *L;
    const CjsonOptions *options;
    const char *text;
    const char *next;
    int depth;
    Strbuf unescaped;
} CjsonReader;

static void
cjson_mark_invalid(CjsonReader *reader, CjsonToken *token, const char *at, const char *reason)
{
    token->kind = CJSON_INVALID;
    token->position = (size_t)(at - reader->text);
    token->text = reason;
}

/* Return the value of four hexadecimal digits, or -1. */
static int
cjson_read_hex(const char *digits)
{
    int value = 0;
    for (int i = 0; i < 4; i++) {
        char c = digits[i];
        int digit = c >= '0' && c <= '9'   ? c - '0'
                    : c >= 'a' && c <= 'f' ? c - 'a' + 10
                    : c >= 'A' && c <= 'F' ? c - 'A' + 10
                                           : -1;
        if (digit < 0)
            return -1;
        value = value * 16 + digit;
    }
    return value;
}

/* Append the character of a \u escape as UTF-8. Return the address after the escape, or NULL if the
   escape is invalid. */
static const char *
cjson_read_unicode(Strbuf *buffer, const char *escape)
{
    assert(escape[0] == '\\' && escape[1] == 'u');
    int code = cjson_read_hex(escape + 2);
    if (code < 0)
        return NULL;
    escape += 6;
    if ((code & 0xf800) == 0xd800) { /* a UTF-16 surrogate, which must be part of a pair */
        if (code >= 0xdc00 || escape[0] != '\\' || escape[1] != 'u')
            return NULL;
        int second = cjson_read_hex(escape + 2);
        if (second < 0 || (second & 0xfc00) != 0xdc00)
            return NULL;
        code = 0x10000 + ((code & 0x3ff) << 10) + (second & 0x3ff);
        escape += 6;
    }
    if (code < 0x80) {
        strbuf_add_byte(buffer, (char)code);
    } else if (code < 0x800) {
        strbuf_add_byte(buffer, (char)(0xc0 | code >> 6));
        strbuf_add_byte(buffer, (char)(0x80 | (code & 0x3f)));
    } else if (code < 0x10000) {
        strbuf_add_byte(buffer, (char)(0xe0 | code >> 12));
        strbuf_add_byte(buffer, (char)(0x80 | (code >> 6 & 0x3f)));
        strbuf_add_byte(buffer, (char)(0x80 | (code & 0x3f)));
    } else {
        strbuf_add_byte(buffer, (char)(0xf0 | code >> 18));
        strbuf_add_byte(buffer, (char)(0x80 | (code >> 12 & 0x3f)));
        strbuf_add_byte(buffer, (char)(0x80 | (code >> 6 & 0x3f)));
        strbuf_add_byte(buffer, (char)(0x80 | (code & 0x3f)));
    }
    return escape;
}

static void
cjson_read_string(CjsonReader *reader, CjsonToken *token)
{
    Strbuf *buffer = &reader->unescaped;
    assert(*reader->next == '"');
    const char *start = reader->next + 1, *at = start;
    buffer->length = 0;
    while (*at != '"') {
        if (*at == 0) {
            cjson_mark_invalid(reader, token, at, "unexpected end of string");
            return;
        }
        if (*at != '\\') {
            at++;
            continue;
        }
        strbuf_add(buffer, start, (size_t)(at - start));
        if (at[1] == 'u') {
            start = cjson_read_unicode(buffer, at);
            if (start == NULL) {
                cjson_mark_invalid(reader, token, at, "invalid unicode escape code");
                return;
            }
        } else {
            static const char escapes[] = "\"\\/bfnrt", characters[] = "\"\\/\b\f\n\r\t";
            const char *found = at[1] == 0 ? NULL : strchr(escapes, at[1]);
            if (found == NULL) {
                cjson_mark_invalid(reader, token, at, "invalid escape code");
                return;
            }
            strbuf_add_byte(buffer, characters[found - escapes]);
            start = at + 2;
        }
        at = start;
    }
    token->kind = CJSON_STRING;
    token->text = start;
    token->length = (size_t)(at - start);
    if (buffer->length > 0) {
        strbuf_add(buffer, start, (size_t)(at - start));
        token->text = buffer->data;
        token->length = buffer->length;
    }
    reader->next = at + 1;
}

static int
cjson_is_digit(char c)
{
    return c >= '0' && c <= '9';
}

static void
cjson_read_number(CjsonReader *reader, CjsonToken *token)
{
    const char *at = reader->next, *digits = at + (*at == '-'), *end = digits;
    int64_t value = 0;
    if (!reader->options->decode_invalid) {
        int has_zero = *digits == '0' && (cjson_is_digit(digits[1]) || (digits[1] | 32) == 'x');
        if (has_zero || !(cjson_is_digit(*digits) || *digits == '.')) {
            cjson_mark_invalid(reader, token, at, "invalid number");
            return;
        }
    }
    token->kind = CJSON_NUMBER;
    while (cjson_is_digit(*end) && end - digits < 16)
        value = value * 10 + (*end++ - '0');
    /* Fast path for short integers. Zero is excluded, because "-0" must keep its sign. */
    if (value > 0 && end - digits < 16 && *end != '.' && (*end | 32) != 'e' && (*end | 32) != 'x') {
        token->number = (double)(*at == '-' ? -value : value);
        reader->next = end;
        return;
    }
    char *after;
    token->number = strtod(at, &after);
    if (after == at)
        cjson_mark_invalid(reader, token, at, "invalid number");
    reader->next = after;
}

static int
cjson_read_word(CjsonReader *reader, CjsonToken *token, const char *word, CjsonTokenKind kind,
                double number)
{
    size_t length = strlen(word);
    if (strncmp(reader->next, word, length) != 0)
        return 0;
    reader->next += length;
    token->kind = kind;
    token->number = number;
    return 1;
}

static void
cjson_read_token(CjsonReader *reader, CjsonToken *token)
{
    reader->next += strspn(reader->next, " \t\r\n");
    const char *at = reader->next;
    token->position = (size_t)(at - reader->text);
    switch (*at) {
    case '{':
        token->kind = CJSON_OBJECT_START;
        break;
    case '}':
        token->kind = CJSON_OBJECT_END;
        break;
    case '[':
        token->kind = CJSON_ARRAY_START;
        break;
    case ']':
        token->kind = CJSON_ARRAY_END;
        break;
    case ':':
        token->kind = CJSON_COLON;
        break;
    case ',':
        token->kind = CJSON_COMMA;
        break;
    case 0:
        token->kind = CJSON_END;
        return;
    case '"':
        cjson_read_string(reader, token);
        return;
    default:
        if (cjson_is_digit(*at) || *at == '-'
            || (reader->options->decode_invalid
                && (*at == '+' || !strncasecmp(at, "inf", 3) || !strncasecmp(at, "nan", 3)))) {
            cjson_read_number(reader, token);
            return;
        }
        if (!cjson_read_word(reader, token, "true", CJSON_BOOLEAN, 1)
            && !cjson_read_word(reader, token, "false", CJSON_BOOLEAN, 0)
            && !cjson_read_word(reader, token, "null", CJSON_NULL, 0))
            cjson_mark_invalid(reader, token, at, "invalid token");
        return;
    }
    reader->next++;
}

static void
cjson_unexpected_token(CjsonReader *reader, const CjsonToken *token, const char *expected)
{
    luaL_error(reader->L, "Expected %s but found %s at character %d", expected,
               token->kind == CJSON_INVALID ? token->text : cjson_token_names[token->kind],
               (int)token->position + 1);
}

static void
cjson_descend(CjsonReader *reader, int slots)
{
    if (++reader->depth > reader->options->decode_depth || !lua_checkstack(reader->L, slots)
        || !machine_has_c_stack(0))
        luaL_error(reader->L, "Found too many nested data structures (%d) at character %d",
                   reader->depth, (int)(reader->next - reader->text));
}

static void cjson_decode_value(CjsonReader *reader, CjsonToken *token);

static void
cjson_decode_object(CjsonReader *reader)
{
    lua_State *L = reader->L;
    CjsonToken token;
    cjson_descend(reader, 3);
    lua_createtable(L, 0, 0);
    cjson_read_token(reader, &token);
    if (token.kind != CJSON_OBJECT_END) {
        for (;;) {
            if (token.kind != CJSON_STRING)
                cjson_unexpected_token(reader, &token, "object key string");
            machine_push_string(L, token.text, token.length);
            cjson_read_token(reader, &token);
            if (token.kind != CJSON_COLON)
                cjson_unexpected_token(reader, &token, "colon");
            cjson_read_token(reader, &token);
            cjson_decode_value(reader, &token);
            lua_rawset(L, -3);
            cjson_read_token(reader, &token);
            if (token.kind == CJSON_OBJECT_END)
                break;
            if (token.kind != CJSON_COMMA)
                cjson_unexpected_token(reader, &token, "comma or object end");
            cjson_read_token(reader, &token);
        }
    }
    reader->depth--;
}

static void
cjson_decode_array(CjsonReader *reader)
{
    lua_State *L = reader->L;
    CjsonToken token;
    cjson_descend(reader, 2);
    lua_createtable(L, 0, 0);
    cjson_read_token(reader, &token);
    if (token.kind != CJSON_ARRAY_END) {
        for (int i = 1;; i++) {
            cjson_decode_value(reader, &token);
            lua_rawseti(L, -2, i);
            cjson_read_token(reader, &token);
            if (token.kind == CJSON_ARRAY_END)
                break;
            if (token.kind != CJSON_COMMA)
                cjson_unexpected_token(reader, &token, "comma or array end");
            cjson_read_token(reader, &token);
        }
    }
    reader->depth--;
}

/* Push the value that begins with the token. */
static void
cjson_decode_value(CjsonReader *reader, CjsonToken *token)
{
    switch (token->kind) {
    case CJSON_STRING:
        machine_push_string(reader->L, token->text, token->length);
        return;
    case CJSON_NUMBER:
        lua_pushnumber(reader->L, token->number);
        return;
    case CJSON_BOOLEAN:
        lua_pushboolean(reader->L, token->number != 0);
        return;
    case CJSON_NULL:
        lua_pushlightuserdata(reader->L, NULL);
        return;
    case CJSON_OBJECT_START:
        cjson_decode_object(reader);
        return;
    case CJSON_ARRAY_START:
        cjson_decode_array(reader);
        return;
    default:
        cjson_unexpected_token(reader, token, "value");
    }
}

static int
cjson_decode(lua_State *L)
{
    if (lua_gettop(L) != 1)
        return luaL_argerror(L, 1, "expected 1 argument");
    size_t length;
    const char *text = luaL_checklstring(L, 1, &length);
    if (length >= 2 && (text[0] == 0 || text[1] == 0))
        return luaL_error(L, "JSON parser does not support UTF-16 or UTF-32");
    CjsonReader reader = {.L = L, .options = cjson_get_options(L), .text = text, .next = text};
    strbuf_open(&reader.unescaped, L);
    CjsonToken token;
    cjson_read_token(&reader, &token);
    cjson_decode_value(&reader, &token);
    cjson_read_token(&reader, &token);
    if (token.kind != CJSON_END)
        cjson_unexpected_token(&reader, &token, "the end");
    assert(reader.depth == 0);
    return 1;
}

/* Option setters. Each setter changes the options that it is given, and returns the current values
   of all options that it controls. */

static void
cjson_limit_arguments(lua_State *L, int max)
{
    if (lua_gettop(L) > max)
        luaL_argerror(L, max + 1, "found too many arguments");
    lua_settop(L, max);
}

static void
cjson_set_integer(lua_State *L, int argument, int *option, int min, int max)
{
    if (lua_type(L, argument) != LUA_TNIL) {
        int value = (int)luaL_checkinteger(L, argument);
        if (value < min || value > max)
            luaL_argerror(L, 1, /* lua-cjson always reports argument 1 here. */
                          lua_pushfstring(L, "expected integer between %d and %d", min, max));
        *option = value;
    }
    lua_pushinteger(L, *option);
}

static void
cjson_set_choice(lua_State *L, int argument, int *option, const char *const words[])
{
    if (lua_type(L, argument) == LUA_TBOOLEAN)
        *option = lua_toboolean(L, argument);
    else if (lua_type(L, argument) != LUA_TNIL)
        *option = luaL_checkoption(L, argument, NULL, words);
    if (*option > 1)
        lua_pushstring(L, words[*option]);
    else
        lua_pushboolean(L, *option);
}

static const char *const cjson_off_on[] = {"off", "on", NULL};
static const char *const cjson_off_on_null[] = {"off", "on", "null", NULL};

static int
cjson_encode_sparse_array(lua_State *L)
{
    CjsonOptions *options = cjson_get_options(L);
    cjson_limit_arguments(L, 3);
    cjson_set_choice(L, 1, &options->sparse_convert, cjson_off_on);
    cjson_set_integer(L, 2, &options->sparse_ratio, 0, INT_MAX);
    cjson_set_integer(L, 3, &options->sparse_safe, 0, INT_MAX);
    return 3;
}

#define CJSON_SETTER(name, set, ...)                  \
    static int name(lua_State *L)                     \
    {                                                 \
        CjsonOptions *options = cjson_get_options(L); \
        cjson_limit_arguments(L, 1);                  \
        set(L, 1, __VA_ARGS__);                       \
        return 1;                                     \
    }

CJSON_SETTER(cjson_encode_max_depth, cjson_set_integer, &options->encode_depth, 1, INT_MAX)
CJSON_SETTER(cjson_decode_max_depth, cjson_set_integer, &options->decode_depth, 1, INT_MAX)
CJSON_SETTER(cjson_encode_number_precision, cjson_set_integer, &options->precision, 1, 14)
CJSON_SETTER(cjson_encode_keep_buffer, cjson_set_choice, &options->keep_buffer, cjson_off_on)
CJSON_SETTER(cjson_encode_invalid_numbers, cjson_set_choice, &options->encode_invalid,
             cjson_off_on_null)
CJSON_SETTER(cjson_decode_invalid_numbers, cjson_set_choice, &options->decode_invalid, cjson_off_on)

static int
cjson_new(lua_State *L)
{
    cjson_open(L);
    return 1;
}

static const LuaFunction cjson_functions[] = {
    {"decode", cjson_decode},
    {"decode_invalid_numbers", cjson_decode_invalid_numbers},
    {"decode_max_depth", cjson_decode_max_depth},
    {"encode", cjson_encode},
    {"encode_invalid_numbers", cjson_encode_invalid_numbers},
    {"encode_keep_buffer", cjson_encode_keep_buffer},
    {"encode_max_depth", cjson_encode_max_depth},
    {"encode_number_precision", cjson_encode_number_precision},
    {"encode_sparse_array", cjson_encode_sparse_array},
    {"new", cjson_new},
    {NULL, NULL},
};

void
cjson_open(lua_State *L)
{
    CjsonOptions *options = lua_newuserdata(L, sizeof *options);
    *options = cjson_defaults;
    int shared = lua_gettop(L);
    lua_createtable(L, 0, 13);
    lua_api_add_functions(L, cjson_functions, shared);
    lua_pushlightuserdata(L, NULL);
    lua_setfield(L, -2, "null");
    lua_pushstring(L, "cjson");
    lua_setfield(L, -2, "_NAME");
    lua_pushstring(L, "2.1.0");
    lua_setfield(L, -2, "_VERSION");
    lua_insert(L, shared);
    lua_settop(L, shared);
}
