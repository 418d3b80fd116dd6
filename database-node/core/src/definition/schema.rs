//! Schemas: the collections and views that an application expects in a database.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    Collection, CollectionName, Document, DocumentId, Emit, Error, Id, InvalidName, Map, SchemaName, Stored,
    ViewDefinition, ViewEntry, ViewName,
};

/// The collections and views that an application expects in a database. A [`Collection`] is also a schema by itself.
/// `()` is the empty schema, which allows any collections and defines no views. Derive it:
///
/// ```
/// # use serde::{Deserialize, Serialize};
/// # #[derive(Serialize, Deserialize, pliantdb_core::Collection)]
/// # #[collection(name = "users")]
/// # struct User {}
/// # #[derive(Serialize, Deserialize, pliantdb_core::Collection)]
/// # #[collection(name = "orders")]
/// # struct Order {}
/// #[derive(pliantdb_core::Schema)]
/// #[schema(name = "shop", collections = [User, Order])]
/// struct Shop;
/// ```
pub trait Schema: 'static {
    /// The schema's name. With `None`, opening a database neither checks nor changes its schema.
    const NAME: Option<&'static str>;

    /// Registers the schema's collections.
    fn collections(collections: &mut Collections);
}

impl Schema for () {
    const NAME: Option<&'static str> = None;

    fn collections(_: &mut Collections) {}
}

/// The registry that [`Schema::collections`] adds collections to.
#[derive(Default)]
pub struct Collections {
    list: Vec<Result<CollectionSchema, InvalidSchema>>,
}

impl Collections {
    /// Adds a collection with its views.
    pub fn add<T: Collection>(&mut self) {
        self.list.push(CollectionSchema::of::<T>());
    }
}

/// The registry that [`Collection::views`] adds views to.
pub struct Views<T> {
    list: Vec<Result<ViewSchema, InvalidSchema>>,
    collection: PhantomData<T>,
}

impl<T: Collection> Views<T> {
    /// Adds a view.
    pub fn add<V: Map<Collection = T>>(&mut self) {
        self.list.push(ViewSchema::of::<V>());
    }
}

/// The error for an inconsistent schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchema {
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// Two collections have the same name.
    #[error("the schema has two collections named {0:?}; rename one of them")]
    CollectionTwice(CollectionName),
    /// Two views of a collection have the same name.
    #[error("the collection {collection:?} has two views named {view}; rename one of them")]
    ViewTwice {
        /// The collection.
        collection: CollectionName,
        /// The views' name.
        view: ViewName,
    },
}

/// The type-erased form of a [`Schema`]. It parses and maps each collection's documents at run time.
///
/// ```
/// # #[derive(serde::Serialize, serde::Deserialize, pliantdb_core::Collection)]
/// # #[collection(name = "users")]
/// # struct User { name: String }
/// use pliantdb_core::Schematic;
///
/// let schematic = Schematic::of::<User>().unwrap();
/// assert!(schematic.collection(&"users".parse().unwrap()).is_some());
/// assert_eq!(schematic.views().count(), 0);
/// ```
#[derive(Debug, Default)]
pub struct Schematic {
    name: Option<SchemaName>,
    collections: BTreeMap<CollectionName, CollectionSchema>,
}

impl Schematic {
    /// Builds the schematic of `S`.
    ///
    /// # Errors
    /// [`InvalidSchema`] if a name is invalid or not unique.
    pub fn of<S: Schema + ?Sized>() -> Result<Self, InvalidSchema> {
        let mut registry = Collections::default();
        S::collections(&mut registry);
        let mut collections = BTreeMap::new();
        for collection in registry.list {
            let collection = collection?;
            if let Some(duplicate) = collections.insert(collection.name.clone(), collection) {
                return Err(InvalidSchema::CollectionTwice(duplicate.name));
            }
        }
        let name = S::NAME.map(str::parse).transpose()?;
        Ok(Self { name, collections })
    }

    /// The schema's name.
    #[must_use]
    pub fn name(&self) -> Option<&SchemaName> {
        self.name.as_ref()
    }

    /// Looks up a collection.
    #[must_use]
    pub fn collection(&self, name: &CollectionName) -> Option<&CollectionSchema> {
        self.collections.get(name)
    }

    /// The views of all collections.
    pub fn views(&self) -> impl Iterator<Item = &ViewSchema> {
        self.collections.values().flat_map(|collection| &collection.views)
    }
}

/// The type-erased form of one collection.
pub struct CollectionSchema {
    name: CollectionName,
    views: Vec<ViewSchema>,
    read: fn(&Document) -> Result<TypedDocument, Error>,
    check_id: fn(&CollectionName, &DocumentId, &TypedDocument) -> Result<(), Error>,
}

/// A type-erased [`Stored`] document.
pub struct TypedDocument(Box<dyn Any>);

impl CollectionSchema {
    fn of<T: Collection>() -> Result<Self, InvalidSchema> {
        let name: CollectionName = T::NAME.parse()?;
        let mut registry = Views::<T> {
            list: Vec::new(),
            collection: PhantomData,
        };
        T::views(&mut registry);
        let views = registry.list.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut names = BTreeSet::new();
        for view in &views {
            if !names.insert(&view.definition.name) {
                return Err(InvalidSchema::ViewTwice {
                    collection: name,
                    view: view.definition.name.clone(),
                });
            }
        }
        Ok(Self {
            name,
            views,
            read: |document| Ok(TypedDocument(Box::new(typed::<T>(document)?))),
            check_id: |name, id, document| match document.0.downcast_ref::<Stored<T>>() {
                Some(document) => check_natural_id(name, id, &document.contents),
                None => Ok(()),
            },
        })
    }

    /// The collection's views.
    #[must_use]
    pub fn views(&self) -> &[ViewSchema] {
        &self.views
    }

    /// Looks up a view.
    #[must_use]
    pub fn view(&self, name: &ViewName) -> Option<&ViewSchema> {
        self.views.iter().find(|view| view.definition.name == *name)
    }

    /// Parses a document as the collection's type.
    ///
    /// # Errors
    /// [`Error::OtherType`] if its ID or body does not match that type.
    pub fn read(&self, document: &Document) -> Result<TypedDocument, Error> {
        (self.read)(document)
    }

    /// Like [`CollectionSchema::read`], for a document that is about to be written.
    ///
    /// # Errors
    /// Also [`Error::OtherNaturalId`] if its contents have a different natural ID.
    pub fn admit(&self, document: &Document) -> Result<TypedDocument, Error> {
        let typed = self.read(document)?;
        (self.check_id)(&self.name, &document.id, &typed)?;
        Ok(typed)
    }
}

impl fmt::Debug for CollectionSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CollectionSchema({:?}, {} views)", self.name, self.views.len())
    }
}

/// Parses a document as `T`.
///
/// # Errors
/// [`Error::OtherType`].
pub(crate) fn typed<T: Collection>(document: &Document) -> Result<Stored<T>, Error> {
    let mismatch = |reason: String| match T::NAME.parse() {
        Ok(collection) => Error::OtherType {
            collection,
            id: document.id.clone(),
            reason,
        },
        Err(error) => Error::invalid(error),
    };
    Ok(Stored {
        id: T::Id::from_document_id(&document.id).map_err(|error| mismatch(error.to_string()))?,
        revision: document.revision,
        contents: document
            .body
            .read()
            .map_err(|error| mismatch(error.to_string()))?,
    })
}

/// Checks that the contents' natural ID, if any, equals `id`.
///
/// # Errors
/// [`Error::OtherNaturalId`] if it differs, and [`Error::Invalid`] if it is not a valid ID.
pub(crate) fn check_natural_id<T: Collection>(
    collection: &CollectionName,
    id: &DocumentId,
    contents: &T,
) -> Result<(), Error> {
    let natural = contents.natural_id().map(|natural| natural.to_document_id());
    match natural.transpose().map_err(Error::invalid)? {
        Some(natural) if natural != *id => Err(Error::OtherNaturalId {
            collection: collection.clone(),
            id: id.clone(),
            natural,
        }),
        _ => Ok(()),
    }
}

/// Reduces JSON values to one.
type ReduceJson = fn(&[&[u8]]) -> Result<Vec<u8>, String>;

/// The type-erased form of one view.
pub struct ViewSchema {
    definition: ViewDefinition,
    map: fn(&TypedDocument) -> Result<Vec<ViewEntry>, String>,
    reduce: Option<ReduceJson>,
}

impl ViewSchema {
    fn of<V: Map>() -> Result<Self, InvalidSchema> {
        Ok(Self {
            definition: ViewDefinition {
                collection: V::Collection::NAME.parse()?,
                name: V::NAME.parse()?,
                version: V::VERSION,
                policy: V::POLICY,
                reduces: V::REDUCE.is_some(),
            },
            map: |document| match document.0.downcast_ref() {
                Some(document) => Emit::<V>::of(document),
                None => Err("the document was parsed as another collection's type".to_owned()),
            },
            reduce: V::REDUCE.map(|_| reduce_json::<V> as ReduceJson),
        })
    }

    /// The view's definition, as the state machine stores it.
    #[must_use]
    pub fn definition(&self) -> &ViewDefinition {
        &self.definition
    }

    /// Runs the view's map function on a document.
    ///
    /// # Errors
    /// If the function panics or emits an invalid entry, such as an oversized key or a value that is not JSON.
    pub fn map(&self, document: &TypedDocument) -> Result<Vec<ViewEntry>, String> {
        // A panic must not kill the shared thread that calls this. Unwinding leaves none of our state half updated.
        catch_unwind(AssertUnwindSafe(|| (self.map)(document)))
            .unwrap_or_else(|_| Err("its map function panicked".to_owned()))
    }

    /// Reduces JSON values to one, or returns `None` if the view has no reduce function.
    ///
    /// # Errors
    /// If a value cannot be deserialized or serialized, or the function panics.
    #[must_use]
    pub fn reduce(&self, values: &[&[u8]]) -> Option<Result<Vec<u8>, String>> {
        let caught = |reduce: ReduceJson| catch_unwind(AssertUnwindSafe(|| reduce(values)));
        self.reduce
            .map(|reduce| caught(reduce).unwrap_or_else(|_| Err("its reduce function panicked".to_owned())))
    }
}

impl fmt::Debug for ViewSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ViewSchema({:?})", self.definition)
    }
}

fn reduce_json<V: Map>(values: &[&[u8]]) -> Result<Vec<u8>, String> {
    let Some(reduce) = V::REDUCE else {
        return Err("the view has no reduce function".to_owned());
    };
    let values = values.iter().map(|value| serde_json::from_slice(value));
    let values = values
        .collect::<Result<Vec<V::Value>, _>>()
        .map_err(|error| error.to_string())?;
    serde_json::to_vec(&reduce(&values)).map_err(|error| error.to_string())
}
