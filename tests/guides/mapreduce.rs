//! The snippets of docs/mapreduce.md, with the code that they need to compile.

use ringwork::kv::mapreduce::Function;

ringwork::declare!(Function::map("shop:length", |input, _argument| {
    Ok(input.contents().map(|content| content.value.len().into()).collect())
}));
